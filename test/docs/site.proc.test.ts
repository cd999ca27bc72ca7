/** Builds the documentation site, and tests it in a real browser. */
import { execFileSync } from 'node:child_process'
import { existsSync, globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import type { Browser, Page } from 'playwright-core'
import { chromium } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import { BROWSER_SKIP_REASON, hasBrowser, findAccessibilityViolations } from '../helpers/browser.ts'

const SITE = 'site/dist'
/** Below a path, where many hosts put a site. No server listens there: the test serves the files. */
const ADDRESS = 'http://site.test/below/a/path/'

/** The page that a reader expects for each query. */
const SEARCHES = {
  'fencing token': 'fencing-tokens',
  reentrant: 'locking',
  fairness: 'guarantees',
  FIFO: 'guarantees',
  watchdog: 'locking',
  'auto-extend': 'locking',
  heartbeat: 'locking',
  mutex: 'locking',
  'concurrency limit': 'recipes',
  retry: 'locking',
  timeout: 'locking',
  'health check': 'monitoring',
  readiness: 'monitoring',
  logging: 'monitoring',
  tracing: 'monitoring',
  'graceful shutdown': 'graceful-shutdown',
  'force unlock': 'troubleshooting',
  'split brain': 'guarantees',
  singleton: 'leader-election',
  cron: 'scheduled-jobs',
  'leader election': 'leader-election',
  'unit test': 'testing',
  serverless: 'frameworks',
  backpressure: 'guarantees',
  Redisson: 'comparison',
}

const isMissing = !hasBrowser()
if (isMissing) console.warn(BROWSER_SKIP_REASON)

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

  describe('the search', () => {
    const searchBox = () => page.getByRole('searchbox')
    const results = () => page.getByRole('option').getByRole('link')

    beforeAll(async () => {
      await page.goto(ADDRESS)
      // A click is lost until the page's scripts have started.
      await vi.waitFor(async () => {
        await page
          .getByRole('button', { name: 'Search' })
          .first()
          .click({ timeout: 1000 })
          .catch(() => {})
        await searchBox().waitFor({ timeout: 1000 })
      }, 60_000)
    })

    async function search(query: string): Promise<void> {
      // Wait for the previous results to disappear, so that they cannot satisfy this query.
      await searchBox().fill('')
      await results().first().waitFor({ state: 'detached' })
      await searchBox().fill(query)
      await results().first().waitFor()
    }

    test.each(Object.entries(SEARCHES))(
      'for "%s" has %s among its first three results',
      async (query, name) => {
        await search(query)
        const firstThree = (await results().all()).slice(0, 3)
        const links = await Promise.all(firstThree.map((link) => link.getAttribute('href')))
        const paths = links.map((link) => new URL(link!, ADDRESS).pathname)
        expect(paths).toContain(new URL(`${name}.html`, ADDRESS).pathname)
      },
    )

    test('opens a result, and loads nothing from other hosts', async () => {
      await search('paused holder')
      await page.getByRole('option', { name: 'A paused holder can still write' }).click()
      await page.waitForURL('**/guarantees.html#a-paused-holder-can-still-write')
      expect(foreign).toEqual([])
    })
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
      expect(await findAccessibilityViolations(page)).toEqual([])
    }
    const bytes = [...scripts].map((url) => gzipSync(readFileSync(fileOf(new URL(url)))).length)
    expect(bytes.reduce((sum, each) => sum + each, 0)).toBeLessThan(150_000)
  })

  /** Shows a page's body in the open page. All pages have the same head, and this is much faster. */
  async function showBody(file: string): Promise<void> {
    const [, body] = /<body>([^]*)<\/body>/.exec(readFileSync(join(SITE, file), 'utf8'))!
    await page.evaluate(`document.body.innerHTML = ${JSON.stringify(body)}`)
  }

  test.each([390, 1280, 1440])('no table is cut off at a width of %i pixels', async (width) => {
    await page.setViewportSize({ width, height: 844 })
    await page.route('**/*.js', (route) => route.abort())
    await page.goto(`${ADDRESS}fencing-tokens.html`)
    const cutOff: string[] = []
    for (const each of pages) {
      if (!readFileSync(join(SITE, each), 'utf8').includes('<table')) continue
      await showBody(each)
      const hiddenPixels = await page.evaluate<number>(
        `Math.max(...[...document.querySelectorAll('table')].map((table) => table.scrollWidth - table.clientWidth))`,
      )
      if (hiddenPixels > 0) cutOff.push(`${each}: ${hiddenPixels} pixels`)
    }
    await page.unroute('**/*.js')
    expect(cutOff).toEqual([])
  })

  test('no page is wider than a phone, and an accessibility checker finds nothing', async () => {
    const found: string[] = []
    await page.setViewportSize({ width: 390, height: 844 })
    // The text is there without them.
    await page.route('**/*.js', (route) => route.abort())
    await page.goto(`${ADDRESS}fencing-tokens.html`)
    found.push(...(await findAccessibilityViolations(page)))
    for (const each of pages) {
      await showBody(each)
      if (await page.evaluate('document.documentElement.scrollWidth > innerWidth'))
        found.push(`${each} is too wide`)
      // All pages have the same menu and the same colours, and a page of source code has nothing else.
      if (!/\.\w+\.html$/.test(each))
        found.push(
          ...(await findAccessibilityViolations(page, 'main', false)).map(
            (text) => `${each}: ${text}`,
          ),
        )
    }
    await page.unroute('**/*.js')
    await page.setViewportSize({ width: 1280, height: 720 })
    for (const colorScheme of ['light', 'dark'] as const) {
      await page.emulateMedia({ colorScheme })
      for (const each of ['fencing-tokens.html', 'monitoring.html', 'examples/cron.ts.html']) {
        await page.goto(ADDRESS + each)
        found.push(...(await findAccessibilityViolations(page)))
      }
    }
    expect(found).toEqual([])
  })
})
