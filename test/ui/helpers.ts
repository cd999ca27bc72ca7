/** What the tests of the dashboard in a real browser share. */

import { type Browser, type BrowserContextOptions, chromium, type Page } from 'playwright-core'
import { afterAll, beforeAll, expect, onTestFinished } from 'vitest'
import { BROWSER_SKIP_REASON, hasBrowser } from '../harness/helpers/browser.ts'
import { type CliProcess, type CliSandbox, until } from '../harness/helpers/cli.ts'

export const isMissing = !hasBrowser()
export let browser: Browser

/** Starts a browser for the tests of this file. */
export function useBrowser(): void {
  if (isMissing) return console.warn(BROWSER_SKIP_REASON)
  beforeAll(async () => {
    browser = await chromium.launch({ executablePath: '/usr/bin/chromium' })
  })
  afterAll(() => browser?.close())
}

/** @returns the address that the command prints */
export async function startDashboard(
  sandbox: CliSandbox,
  ...args: string[]
): Promise<{ readonly command: CliProcess; readonly url: string }> {
  const command = sandbox.start(['ui', '--url', sandbox.url, ...args])
  await until(() => command.stdout.includes('\n'), 'the address of the page')
  return { command, url: command.stdout.trim() }
}

export async function openPage(url: string, options?: BrowserContextOptions): Promise<Page> {
  const page = await browser.newPage(options)
  onTestFinished(() => page.close())
  page.on('pageerror', (error) => expect.fail(String(error)))
  page.setDefaultTimeout(60_000)
  await page.goto(url)
  await page.locator('h1').waitFor()
  return page
}

export const findRow = (page: Page, name: string) =>
  page.locator('tbody tr').filter({ hasText: name })
export const findCell = (page: Page, name: string, column: string) =>
  findRow(page, name).locator(`[data-label="${column}"]`)
export const findButton = (page: Page, name: string) =>
  page.locator('aside, dialog').getByRole('button', { name, exact: true })
export const readNames = (page: Page): Promise<string[]> =>
  page.locator('tbody .name').allTextContents()
