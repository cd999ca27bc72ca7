/** What the dashboard offers works in a real browser: its order, commands, search and history. */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import type { Page } from 'playwright-core'
import { describe, expect, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { BIN, CliSandbox } from '../harness/helpers/cli.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import {
  findButton,
  findRow,
  isMissing,
  openPage,
  readNames,
  startDashboard,
  useBrowser,
} from './helpers.ts'

useBrowser()

async function setUp(url?: string) {
  const sandbox = new CliSandbox(url)
  const locks = closeAfterTest(connect(sandbox.url, { ttl: '10m' }))
  return { sandbox, locks, address: (await startDashboard(sandbox)).url }
}

const toLink = (address: string, name: string): string =>
  `${address}?${new URLSearchParams({ open: `lock ${name}` })}`
const hasSearchFocus = (page: Page): Promise<boolean> =>
  page.getByRole('searchbox').evaluate((input) => input === document.activeElement)

describe.skipIf(isMissing)('the page', () => {
  test('lists the only lock with a waiter first, and the others by name', async () => {
    const { locks, address } = await setUp()
    for (let index = 399; index >= 100; index -= 1) await locks.acquire(`tenant:${index}`)
    await locks.acquire('zone')
    locks.acquire('zone').catch(() => {})
    const page = await openPage(address)
    await findRow(page, 'zone').waitFor()
    expect((await readNames(page)).slice(0, 3)).toEqual(['zone', 'tenant:100', 'tenant:101'])
  })

  test('copies a command that runs, with a password in the URL and any name', async () => {
    const { port } = closeAfterTest(await RedisServer.start('--requirepass', 'tulip'))
    const { sandbox, locks, address } = await setUp(`redis://:tulip@127.0.0.1:${port}`)
    for (const name of ['plain', `-it's "$HOME" & 100% \\ \u202E!`]) {
      await locks.acquire(name, { detached: true, ttl: '10m' })
      const page = await openPage(toLink(address, name), {
        permissions: ['clipboard-read', 'clipboard-write'],
      })
      await findButton(page, 'Copy').click()
      await page.getByRole('status').getByText('Copied.').waitFor()
      expect(await page.locator('aside').innerText()).toMatch(/^(?![^]*\u202E)[^]*HOLDFAST_URL/)
      const command = await page.evaluate<string>('navigator.clipboard.readText()')
      const script = `holdfast() { "${process.execPath}" "${BIN}" "$@"; }; ${command}`
      await promisify(execFile)('/bin/sh', ['-c', script], { env: { HOLDFAST_URL: sandbox.url } })
      expect(await locks.admin.inspect(name)).toBeUndefined()
    }
  })

  test('offers no command on Windows that could run a part of the name', async () => {
    const { sandbox, locks, address } = await setUp()
    await locks.acquire('a&calc')
    const userAgent = 'Mozilla/5.0 (Windows NT 10.0; Win64; x64)'
    const page = await openPage(toLink(address, 'a&calc'), { userAgent })
    await page.getByText('There is no command to copy').waitFor()
    expect(await findButton(page, 'Copy').count()).toBe(0)
    // The CLI's own suggestion has a placeholder, which it must not call free.
    const args = ['release', 'PUT_NAME_HERE', '--request', '--url', sandbox.url]
    expect(await sandbox.start(args).ended).toMatchObject({ code: 64, stdout: '' })
  })

  test('finds each text of a row or its panel', async () => {
    const { sandbox, locks, address } = await setUp()
    const yearly = { cron: '@yearly', storeErrorMessage: true }
    const failing = locks.job('export', yearly, () => Promise.reject(new Error('disk full')))
    await expect(failing.run()).rejects.toThrow('disk full')
    await locks.job('report', { cron: '@monthly' }, () => {}).run()
    await locks.admin.pauseJob('report', { reason: 'provider  outage', operator: 'ann' })
    await sandbox.startHolder('sync', '--cron', '@yearly')
    const run = (await locks.admin.inspect('sync'))!.holders[0]!
    const { fencingToken } = await locks.acquire('order')
    await locks.semaphore('gpu', 8).acquire({ permits: 3 })
    const page = await openPage(address)
    for (const [text, name] of [
      ['disk full', 'export'],
      ['provider outage', 'report'],
      [String(fencingToken), 'order'],
      ['Failed', 'export'],
      ['@monthly', 'report'],
      ['3 of 8', 'gpu'],
      [String(run.fencingToken), 'sync'],
    ]) {
      await page.getByRole('searchbox').fill(text!)
      await expect.poll(() => readNames(page), { message: text! }).toEqual([name])
    }
  })

  test('names a lock that has ended, and says how to see the message of an error', async () => {
    const { locks, address } = await setUp()
    const job = locks.job('export', { cron: '@yearly' }, () => Promise.reject(new Error('secret')))
    await expect(job.run()).rejects.toThrow('secret')
    const page = await openPage(toLink(address, 'order 7\u202E'))
    expect(await page.locator('aside h2').innerText()).toBe('order 7⟨202e⟩ Not listed')
    await findRow(page, 'export').getByText('storeErrorMessage').waitFor()
  })

  test.for(['Escape', 'Enter'])('leaves the search box at %s, and keeps its text', async (key) => {
    const page = await openPage((await setUp()).address)
    await page.keyboard.press('/')
    await page.keyboard.type('jw')
    expect(await hasSearchFocus(page)).toBe(true)
    await page.keyboard.press(key)
    expect(await hasSearchFocus(page)).toBe(false)
    expect(await page.getByRole('searchbox').inputValue()).toBe('jw')
  })

  test('leaves no dead step in the history after its panel is closed', async () => {
    const { locks, address } = await setUp()
    for (const name of ['first', 'second']) await locks.acquire(name)
    const page = await openPage(`${address}?text=before`, {
      viewport: { width: 1440, height: 900 },
    })
    await page.goto(address)
    for (let round = 0; round < 2; round += 1) {
      for (const name of ['first', 'second']) {
        await findRow(page, name).click()
        await page.locator('aside h2').getByText(name).waitFor()
      }
      await findButton(page, 'Close').evaluate((button: HTMLElement) => {
        button.click()
        button.click()
      })
      await page.locator('aside').waitFor({ state: 'detached' })
      expect(new URL(page.url()).search).toBe('')
    }
    await page.goBack()
    expect(new URL(page.url()).search).toBe('?text=before')
  })
})
