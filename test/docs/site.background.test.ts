/** Builds the documentation site, and tests it in a real browser. */

import { execFileSync } from 'node:child_process'
import { existsSync, globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { type Browser, chromium, type Page } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { findSnippet, MAX_CODE_COLUMNS } from '../../tools/docs/pages.ts'
import {
  BROWSER_SKIP_REASON,
  hasBrowser,
  findAccessibilityViolations,
} from '../harness/helpers/browser.ts'

/** At the lowest priority, the browser may get little CPU time for minutes. */
const BROWSER_TIMEOUT_MS = 600_000
const SITE_DIR = 'site/dist'
/**
 * Below a path, where many hosts put a site. No server listens there: the test serves the files.
 */
const BASE_URL = 'http://site.test/below/a/path/'

/** The page that a reader expects for each query. */
const SEARCHES = {
  'fencing token': 'fencing',
  reentrant: 'lock-types',
  'nested lock': 'lock-types',
  fairness: 'guarantees',
  FIFO: 'guarantees',
  watchdog: 'locking',
  'auto-extend': 'locking',
  heartbeat: 'locking',
  mutex: 'locking',
  'concurrency limit': 'lock-types',
  'rate limit': 'lock-types',
  shard: 'recipes',
  partition: 'recipes',
  rebalance: 'recipes',
  retry: 'locking',
  timeout: 'locking',
  'health check': 'production',
  readiness: 'production',
  logging: 'monitoring',
  tracing: 'monitoring',
  'graceful shutdown': 'production',
  'force unlock': 'troubleshooting',
  'split brain': 'guarantees',
  singleton: 'leader-election',
  cron: 'jobs',
  CronJob: 'jobs',
  ShedLock: 'comparison',
  'leader election': 'leader-election',
  'unit test': 'testing',
  serverless: 'platforms',
  backpressure: 'edge-cases',
  Redisson: 'comparison',
}

/** Queries whose first result must be the guide, although other pages use the same words. */
const FIRST_RESULTS = {
  'pause job': 'jobs',
  'test job': 'jobs',
  prisma: 'fencing-clients',
  redlock: 'migrating',
  singleflight: 'recipes',
  'load shedding': 'recipes',
  OAuth: 'recipes',
  outbox: 'recipes',
  'client disconnect': 'frameworks',
  runbook: 'troubleshooting',
}

/** Returns the file of the site that shows a snippet. */
const findPageWith = (id: string): string =>
  findSnippet(id).page.replace(/^docs\/(.*)\.md$/, '$1.html')

/** Any two guides with code would do. */
const GUIDE = findPageWith('production-client')
const OTHER_GUIDE = findPageWith('required-alerts')

const isMissing = !hasBrowser()
if (isMissing) console.warn(BROWSER_SKIP_REASON)

let pages: string[]
beforeAll(() => {
  execFileSync('npm', ['run', '-s', 'docs:build'], { stdio: 'pipe' })
  pages = globSync('**/*.html', { cwd: SITE_DIR }).filter((page) => page !== '404.html')
})

const toFilePath = (url: URL) =>
  join(SITE_DIR, decodeURI(url.pathname.slice(new URL(BASE_URL).pathname.length)) || 'index.html')

test('no link leads to a missing page, or to a missing heading', () => {
  expect(pages).toContain('index.html')
  const texts = new Map(
    pages.map((page) => [join(SITE_DIR, page), readFileSync(join(SITE_DIR, page), 'utf8')]),
  )
  const deadLinks = pages.flatMap((page) =>
    [...texts.get(join(SITE_DIR, page))!.matchAll(/ (?:href|src)="([^"]+)"/g)]
      .map(([, target]) => new URL(target!, BASE_URL + page))
      .filter((url) => url.href.startsWith(BASE_URL))
      .filter((url) => {
        const file = toFilePath(url)
        const heading = decodeURIComponent(url.hash.slice(1))
        return (
          !existsSync(file) || (heading !== '' && !texts.get(file)?.includes(` id="${heading}"`))
        )
      })
      .map((url) => `${page}: ${url.href.slice(BASE_URL.length)}`),
  )
  expect(deadLinks).toEqual([])
  const llmsLinks = [
    ...readFileSync(join(SITE_DIR, 'llms.txt'), 'utf8').matchAll(/^- \[.*\]\((.*)\)$/gm),
  ]
  expect(llmsLinks.length).toBeGreaterThan(20)
  expect(llmsLinks.map(([, page]) => page)).toContain('recipes.html')
  expect(llmsLinks.filter(([, page]) => !existsSync(join(SITE_DIR, page!)))).toEqual([])
})

test('each recipe has a page', () => {
  const recipes = globSync('examples/recipes/*')
  expect(recipes).not.toEqual([])
  expect(recipes.filter((recipe) => !pages.includes(`${recipe}.html`))).toEqual([])
})

describe.skipIf(isMissing)('in a browser', () => {
  let browser: Browser
  let page: Page
  const foreignRequests: string[] = []
  beforeAll(async () => {
    browser = await chromium.launch({
      executablePath: '/usr/bin/chromium',
      timeout: BROWSER_TIMEOUT_MS,
    })
    page = await browser.newPage()
    page.setDefaultTimeout(BROWSER_TIMEOUT_MS)
    page.on('pageerror', (error) => expect.fail(String(error)))
    await page.route('**', (route) => {
      const url = route.request().url()
      if (url.startsWith(BASE_URL)) return route.fulfill({ path: toFilePath(new URL(url)) })
      foreignRequests.push(url)
      return route.abort()
    })
  })
  afterAll(() => browser?.close())

  describe('the search', () => {
    const searchBox = () => page.getByRole('searchbox')
    const results = () => page.getByRole('option').getByRole('link')

    beforeAll(async () => {
      await page.goto(BASE_URL)
      // A click is lost until the page's scripts have started.
      await page.waitForFunction(`'__vue_app__' in document.querySelector('#app')`)
      await page.getByRole('button', { name: 'Search' }).first().click()
      await searchBox().waitFor()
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
        const paths = links.map((link) => new URL(link!, BASE_URL).pathname)
        expect(paths).toContain(new URL(`${name}.html`, BASE_URL).pathname)
      },
    )

    test.each(Object.entries(FIRST_RESULTS))('for "%s" finds %s first', async (query, name) => {
      await search(query)
      const link = await results().first().getAttribute('href')
      expect(new URL(link!, BASE_URL).pathname).toBe(new URL(`${name}.html`, BASE_URL).pathname)
    })

    test.each(['drizzle', 'simulation'])(
      'for "%s" finds no page for maintainers',
      async (query) => {
        await search(query)
        for (const link of await results().all())
          expect(await link.getAttribute('href')).not.toMatch(
            /\b(?:architecture|CONTRIBUTING|(?:bench|test|tools)\/.*)\.html/,
          )
      },
    )

    test('opens a result, and loads nothing from other hosts', async () => {
      await search('paused holder')
      const target = new URL((await results().first().getAttribute('href'))!, BASE_URL)
      await results().first().click()
      await page.waitForURL(target.href)
      expect(foreignRequests).toEqual([])
    })
  })

  test('on the home page, a holder that wakes up too late is refused, and writes under the other lock', async () => {
    const scripts = new Set<string>()
    page.on(
      'request',
      (request) => request.resourceType() === 'script' && scripts.add(request.url()),
    )
    await page.emulateMedia({ reducedMotion: 'no-preference' })
    await page.goto(BASE_URL)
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
    const bytes = [...scripts].map((url) => gzipSync(readFileSync(toFilePath(new URL(url)))).length)
    expect(bytes.reduce((sum, size) => sum + size, 0)).toBeLessThan(150_000)
  })

  /**
   * Shows a page's body in the open page. All pages have the same head, and this is much faster.
   * It omits the colours of code, which are most of the elements and do not affect the layout.
   */
  async function showBody(file: string): Promise<void> {
    const [, body] = /<body>([^]*)<\/body>/.exec(readFileSync(join(SITE_DIR, file), 'utf8'))!
    const plain = body!.replaceAll(/<span style="--shiki[^"]*">([^<]*)<\/span>/g, '$1')
    await page.evaluate(`void (document.body.innerHTML = ${JSON.stringify(plain)})`)
  }

  /** Returns the first words of each match that is wider than its box. It shows all tabs. */
  function findCutOff(selector: string): Promise<string[]> {
    return page.evaluate(`[...document.querySelectorAll('${selector}')]
      .filter((element) => {
        const tab = element.closest('.vp-code-group .blocks > *')
        if (tab) tab.style.display = 'block'
        return element.scrollWidth > element.clientWidth
      })
      .map((element) => element.textContent.slice(0, 40))`)
  }

  test.each([
    [1280, 'table, pre'],
    [1440, 'table'],
  ])('at %i pixels, none of these is cut off: %s', async (width, tags) => {
    await page.setViewportSize({ width, height: 844 })
    await page.route('**/*.js', (route) => route.abort())
    await page.goto(BASE_URL + GUIDE)
    const cutOff: string[] = []
    for (const file of pages) {
      const html = readFileSync(join(SITE_DIR, file), 'utf8')
      if (!tags.split(', ').some((tag) => html.includes(`<${tag}`))) continue
      await showBody(file)
      cutOff.push(...(await findCutOff(tags)).map((text) => `${file}: ${text}`))
    }
    // A reader's font may be wider than this browser's, and a scroll bar takes two columns.
    await showBody(GUIDE)
    const longLine = 'x'.repeat(MAX_CODE_COLUMNS + 4)
    await page.evaluate(`document.querySelector('pre code').textContent = '${longLine}'`)
    cutOff.push(...(await findCutOff('pre')))
    await page.unroute('**/*.js')
    expect(cutOff).toEqual([])
  })

  test.each(['index.html', 'zh/index.html'])(
    'the home page %s shows a job and an election, and no code is cut off on a phone',
    async (file) => {
      await page.setViewportSize({ width: 390, height: 844 })
      await page.route('**/*.js', (route) => route.abort())
      await page.goto(BASE_URL + file)
      const code = (await page.locator('pre').allTextContents()).join('\n')
      const cutOff = await findCutOff('pre')
      await page.unroute('**/*.js')
      expect(code).toContain('locks.job(')
      expect(code).toContain('locks.election(')
      expect(cutOff).toEqual([])
    },
  )

  test('no page or table is wider than a phone, and an accessibility checker finds nothing', async () => {
    const problems: string[] = []
    await page.setViewportSize({ width: 390, height: 844 })
    // The text is there without them.
    await page.route('**/*.js', (route) => route.abort())
    await page.goto(BASE_URL + GUIDE)
    problems.push(...(await findAccessibilityViolations(page)))
    for (const file of pages) {
      await showBody(file)
      if (await page.evaluate('document.documentElement.scrollWidth > innerWidth'))
        problems.push(`${file} is too wide`)
      problems.push(...(await findCutOff('table')).map((text) => `${file} cuts off ${text}`))
      // All pages have the same menu and the same colours, and a page of source code has nothing
      // else.
      if (/\.\w+\.html$/.test(file)) continue
      // The checker indexes the whole document first, which takes longer than the check.
      await page.evaluate(
        `document.querySelectorAll('.VPNav, .VPSidebar').forEach((menu) => menu.remove())`,
      )
      const violations = await findAccessibilityViolations(page, 'main', false)
      problems.push(...violations.map((text) => `${file}: ${text}`))
    }
    await page.unroute('**/*.js')
    await page.setViewportSize({ width: 1280, height: 720 })
    for (const colorScheme of ['light', 'dark'] as const) {
      await page.emulateMedia({ colorScheme })
      for (const file of [GUIDE, OTHER_GUIDE, 'examples/cron.ts.html']) {
        await page.goto(BASE_URL + file)
        problems.push(...(await findAccessibilityViolations(page)))
      }
    }
    expect(problems).toEqual([])
  })
})
