/** The documents as a site: built as a user would build it, and read in a real browser. */
import { execFileSync } from 'node:child_process'
import { existsSync, globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import type { Browser, Page } from 'playwright-core'
import { chromium } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { MISSING, hasBrowser, objections } from '../helpers/browser.ts'

const SITE = 'site/dist'
/** Below a path, where many hosts put a site. Nobody answers there: the test reads the files. */
const ADDRESS = 'http://site.test/below/a/path/'

const isMissing = !hasBrowser()
if (isMissing) console.warn(MISSING)

let pages: string[]
beforeAll(() => {
  execFileSync('npm', ['run', '-s', 'docs:build'], { stdio: ['ignore', 'ignore', 'inherit'] })
  pages = globSync('**/*.html', { cwd: SITE }).filter((page) => page !== '404.html')
  // A busy machine may take minutes for the build.
}, 900_000)

const fileOf = (url: URL) =>
  join(SITE, decodeURI(url.pathname.slice(new URL(ADDRESS).pathname.length)) || 'index.html')

test('no link leads to a missing page, or to a missing heading', () => {
  expect(pages).toContain('index.html')
  const texts = new Map(
    pages.map((page) => [join(SITE, page), readFileSync(join(SITE, page), 'utf8')]),
  )
  const dead = pages.flatMap((page) =>
    [...texts.get(join(SITE, page))!.matchAll(/ (?:href|src)="([^"]+)"/g)]
      .map(([, target]) => new URL(target!, ADDRESS + page))
      .filter((url) => url.href.startsWith(ADDRESS))
      .filter((url) => {
        const file = fileOf(url)
        const heading = decodeURIComponent(url.hash.slice(1))
        return (
          !existsSync(file) || (heading !== '' && !texts.get(file)?.includes(` id="${heading}"`))
        )
      })
      .map((url) => `${page}: ${url.href.slice(ADDRESS.length)}`),
  )
  expect(dead).toEqual([])
  const forAgents = [
    ...readFileSync(join(SITE, 'llms.txt'), 'utf8').matchAll(/^- \[.*\]\((.*)\)$/gm),
  ]
  expect(forAgents.length).toBeGreaterThan(20)
  expect(forAgents.filter(([, page]) => !existsSync(join(SITE, page!)))).toEqual([])
})

describe.skipIf(isMissing)('in a browser', () => {
  let browser: Browser
  let page: Page
  const foreign: string[] = []
  beforeAll(async () => {
    browser = await chromium.launch({ executablePath: '/usr/bin/chromium' })
    page = await browser.newPage()
    page.setDefaultTimeout(60_000)
    page.on('pageerror', (error) => expect.fail(String(error)))
    await page.route('**', (route) => {
      const url = route.request().url()
      if (url.startsWith(ADDRESS)) return route.fulfill({ path: fileOf(new URL(url)) })
      foreign.push(url)
      return route.abort()
    })
  })
  afterAll(() => browser?.close())

  test('the search finds a page, and nothing comes from elsewhere', async () => {
    await page.goto(ADDRESS)
    // A click is lost until the scripts of the page have started.
    const words = page.getByRole('searchbox')
    await expect
      .poll(async () => {
        await page
          .getByRole('button', { name: 'Search' })
          .first()
          .click({ timeout: 1000 })
          .catch(() => {})
        return words.isVisible()
      })
      .toBe(true)
    for (const word of ['heartbeat', 'watchdog', 'mutex', 'concurrency limit']) {
      await words.fill(word)
      await page
        .getByRole('option', {
          name: word === 'concurrency limit' ? 'Semaphores' : 'run and acquire',
        })
        .first()
        .waitFor()
    }
    await words.fill('frozen holder fence')
    await page.getByRole('option', { name: 'That a holder stops' }).click()
    await page.waitForURL('**/guarantees.html#that-a-holder-stops')
    expect(foreign).toEqual([])
  })

  test('on the home page, a holder that wakes up too late is refused, and writes under the other lock', async () => {
    const scripts = new Set<string>()
    page.on(
      'request',
      (request) => request.resourceType() === 'script' && scripts.add(request.url()),
    )
    await page.emulateMedia({ reducedMotion: 'no-preference' })
    await page.goto(ADDRESS)
    // The scenario starts when it scrolls into view, and stops after both stale writes.
    await page
      .getByRole('button', { name: 'Pause the holder' })
      .evaluate((button) => button.scrollIntoView())
    await page.getByText('The database rejected').waitFor()
    await page.getByText('order is lost').waitFor()
    await page.getByRole('button', { name: 'Run simulation' }).waitFor()
    for (const colorScheme of ['light', 'dark'] as const) {
      await page.emulateMedia({ colorScheme, reducedMotion: 'no-preference' })
      expect(await objections(page)).toEqual([])
    }
    const bytes = [...scripts].map((url) => gzipSync(readFileSync(fileOf(new URL(url)))).length)
    expect(bytes.reduce((sum, each) => sum + each, 0)).toBeLessThan(150_000)
  })

  test('no page is wider than a phone, and an accessibility checker finds nothing', async () => {
    const found: string[] = []
    await page.setViewportSize({ width: 390, height: 844 })
    // The text is there without them.
    await page.route('**/*.js', (route) => route.abort())
    await page.goto(`${ADDRESS}fencing-tokens.html`)
    found.push(...(await objections(page)))
    for (const each of pages) {
      // All pages have the same head, so the open one can show the body of each. That takes a fraction of the time.
      const [, body] = /<body>([^]*)<\/body>/.exec(readFileSync(join(SITE, each), 'utf8'))!
      await page.evaluate(`document.body.innerHTML = ${JSON.stringify(body)}`)
      if (await page.evaluate('document.documentElement.scrollWidth > innerWidth'))
        found.push(`${each} is too wide`)
      // All pages have the same menu and the same colours, and a page of source code has nothing else.
      if (!/\.\w+\.html$/.test(each))
        found.push(...(await objections(page, 'main', false)).map((text) => `${each}: ${text}`))
    }
    await page.unroute('**/*.js')
    await page.setViewportSize({ width: 1280, height: 720 })
    for (const colorScheme of ['light', 'dark'] as const) {
      await page.emulateMedia({ colorScheme })
      for (const each of ['fencing-tokens.html', 'monitoring.html', 'examples/cron.ts.html']) {
        await page.goto(ADDRESS + each)
        found.push(...(await objections(page)))
      }
    }
    expect(found).toEqual([])
  })
})
