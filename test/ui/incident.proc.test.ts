/** What the dashboard says in a real browser while its server stalls or is down. */

import type { Page } from 'playwright-core'
import { describe, expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { findAccessibilityViolations } from '../harness/helpers/browser.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliSandbox } from '../harness/helpers/cli.ts'
import { TcpProxy } from '../harness/proxies/tcp-proxy.ts'
import { DatabaseServer, POSTGRES } from '../harness/servers/database.ts'
import { Etcd } from '../harness/servers/etcd.ts'
import { RedisServer } from '../harness/servers/redis.ts'
import { findButton, findRow, isMissing, openPage, startDashboard, useBrowser } from './helpers.ts'

useBrowser()

const PHONE = { viewport: { width: 390, height: 844 } }
const SERVERS = {
  redis: async () => closeAfterTest(await RedisServer.start()).url,
  etcd: async () => closeAfterTest(await Etcd.start()).endpoints[0]!.replace('http:', 'etcd:'),
  async postgres() {
    const { port } = closeAfterTest(await DatabaseServer.start(POSTGRES))
    return `postgres://test@127.0.0.1:${port}/postgres`
  },
}
const KINDS = (['redis', 'etcd', 'postgres'] as const).filter(
  (kind) => kind !== 'postgres' || !DatabaseServer.isMissing(POSTGRES),
)

/** Starts a server and a dashboard. Only the dashboard and the CLI go through the proxy. */
async function setUp(kind: keyof typeof SERVERS = 'redis') {
  const url = new URL(await SERVERS[kind]())
  const locks = closeAfterTest(connect(url.href, { ttl: '10m' }))
  const proxy = closeAfterTest(await TcpProxy.start(Number(url.port)))
  url.port = String(proxy.port)
  const sandbox = new CliSandbox(url.href)
  const { url: address } = await startDashboard(sandbox, '--allow-release')
  return { locks, proxy, sandbox, address }
}

/** Whether the alert is what a user sees at its place, and not the panel above it. */
const isAlertInView = (page: Page): Promise<boolean> =>
  page.getByRole('alert').evaluate((alert) => {
    const { x, y, width, height } = alert.getBoundingClientRect()
    return alert.contains(document.elementFromPoint(x + width / 2, y + height / 2))
  })
const readResult = (page: Page): Promise<string> => page.getByRole('status').innerText()
const waitForResult = (page: Page, text: string) =>
  page.getByRole('status').getByText(text).waitFor()

describe.skipIf(isMissing)('old data looks old', () => {
  test.for(KINDS)('on %s, in the panel on a phone, whose buttons do nothing', async (kind) => {
    const { locks, proxy, address } = await setUp(kind)
    await locks.acquire('order')
    const page = await openPage(`${address}?open=lock+order`, PHONE)
    const force = findButton(page, 'Force release…')
    await force.waitFor()
    proxy.blackhole()
    await page.getByRole('alert').getByText('No update since').waitFor()
    expect(await isAlertInView(page)).toBe(true)
    expect(await page.locator('aside').evaluate((each) => getComputedStyle(each).filter)).toBe(
      'grayscale(1)',
    )
    await force.click({ force: true })
    expect(await page.getByRole('dialog').count()).toBe(0)
    expect(await findAccessibilityViolations(page)).toEqual([])
    proxy.heal()
    await page.getByRole('alert').waitFor({ state: 'detached' })
    expect(await force.isEnabled()).toBe(true)
  })

  test('in an open dialog, and while the pointer rests on a row', async () => {
    const { locks, proxy, address } = await setUp()
    await locks.acquire('order')
    const page = await openPage(`${address}?open=lock+order`)
    await findRow(page, 'order').waitFor()
    // The pointer's last move stays recent.
    await page.evaluate('{ const now = Date.now(); Date.now = () => now }')
    await findRow(page, 'order').hover()
    await findButton(page, 'Force release…').press('Enter')
    proxy.blackhole()
    await page.getByRole('dialog').getByText('The lock server cannot be read').waitFor()
    expect(await findButton(page, 'Force-release the lock').isEnabled()).toBe(false)
  })

  test('while no reply arrives, although the user keeps searching', async () => {
    const { locks, address } = await setUp()
    await locks.acquire('order')
    const page = await openPage(address)
    await findRow(page, 'order').waitFor()
    await page.route('**/data*', () => {})
    await page.evaluate('{ const now = Date.now; Date.now = () => now() + 60_000 }')
    await page.getByRole('searchbox').fill('o')
    expect(await page.getByRole('alert').innerText()).toMatch(/No update since .*\(1m \d\ds ago\)/)
  })

  test('but its age alone disables no button, and a panel shows only its own lock', async () => {
    const { locks, address } = await setUp()
    for (const name of ['first', 'second']) await locks.acquire(name)
    const page = await openPage(`${address}?open=lock+first`)
    await findButton(page, 'Force release…').waitFor()
    const json = await (await fetch(`${address}data?open=lock+first`)).json()
    const paused = { ...json, ageMs: 20_000, nextReadInMs: 20_000 }
    await page.route('**/data*', (route) => route.fulfill({ json: paused }))
    await page.getByRole('alert').getByText('Readings are slow').waitFor()
    expect(await findButton(page, 'Force release…').isEnabled()).toBe(true)
    await findRow(page, 'second').getByRole('link').click()
    expect(await page.locator('aside').innerText()).toMatch(/^second Loading\s+Close$/)
  })

  test("a job's row and panel show the age of their own reading", async () => {
    const { locks, address } = await setUp()
    await locks.job('report', { cron: '@yearly' }, () => {}).run()
    const page = await openPage(`${address}?open=lock+report`)
    await findRow(page, 'report')
      .getByText(/^read \d+s ago$/)
      .waitFor()
    await page.route('**/data*', async (route) => {
      const json = await (await route.fetch()).json()
      for (const job of [...json.jobs.rows, json.detail.job]) job.readAt = json.readAt - 300_000
      await route.fulfill({ json })
    })
    onTestFinished(() => page.unrouteAll({ behavior: 'ignoreErrors' }))
    for (const place of ['tbody', 'aside'])
      await page.locator(`${place} .warning`).getByText('read 5m').waitFor()
  })
})

describe.skipIf(isMissing)('an action', () => {
  test.for(KINDS)('on %s has an unknown outcome in a stall, until a new reading', async (kind) => {
    const { locks, proxy, address } = await setUp(kind)
    await locks.acquire('pay')
    const page = await openPage(`${address}?open=lock+pay`)
    await findButton(page, 'Force release…').click()
    await page.route('**/release?*', (route) => {
      proxy.blackhole()
      return route.continue()
    })
    await findButton(page, 'Force-release the lock').click()
    await waitForResult(page, 'The outcome is unknown')
    expect(await readResult(page)).not.toContain('Could not')
    expect(await findButton(page, 'Force release…').isEnabled()).toBe(false)
    proxy.heal()
    await page.getByRole('alert').waitFor({ state: 'detached' })
  })

  test("is not offered again on the reading from before a proxy's timeout", async () => {
    const { locks, address } = await setUp()
    await locks.acquire('pay')
    const page = await openPage(`${address}?open=lock+pay`)
    await findButton(page, 'Request release').waitFor()
    const json = await (await fetch(`${address}data?open=lock+pay`)).json()
    await page.route('**/data*', (route) => route.fulfill({ json: { ...json, ageMs: 9000 } }))
    await page.route('**/release?*', (route) =>
      route.fulfill({ status: 502, contentType: 'text/html', body: '<h1>Bad Gateway</h1>' }),
    )
    await findButton(page, 'Request release').click()
    await waitForResult(page, '(status 502)')
    expect(await page.getByRole('alert').innerText()).toContain('The last action may have changed')
    expect(await findButton(page, 'Request release').isEnabled()).toBe(false)
    await page.unroute('**/data*')
    await page.getByRole('alert').waitFor({ state: 'detached' })
  })

  test('is abandoned with the back button', async () => {
    const { locks, address } = await setUp()
    await locks.acquire('pay')
    const page = await openPage(address)
    await findRow(page, 'pay').click()
    await findButton(page, 'Force release…').click()
    await page.goBack()
    await page.locator('dialog').waitFor({ state: 'detached' })
    expect((await locks.admin.inspect('pay'))?.holders).toHaveLength(1)
  })

  test('says that a hold had ended before its release was requested', async () => {
    const { locks, address } = await setUp()
    const lease = await locks.acquire('pay')
    const page = await openPage(`${address}?open=lock+pay`)
    await page.route('**/release?*', (route) => lease.release().then(() => route.continue()))
    await findButton(page, 'Request release').click()
    await waitForResult(page, 'That hold of pay had already ended.')
  })

  test('on a job says what another operator has done, and keeps their reason', async () => {
    const { locks, address } = await setUp()
    await locks.job('invoices', { cron: '@yearly' }, () => {}).run()
    const page = await openPage(`${address}?open=lock+invoices`)
    await findButton(page, 'Pause').click()
    await locks.admin.pauseJob('invoices', { reason: 'migration' })
    await findButton(page, 'Pause the job').click()
    await waitForResult(page, 'invoices was already paused.')
    expect((await locks.admin.inspectJob('invoices'))?.pause?.reason).toBe('migration')
    await page.route('**/job-action?*', (route) =>
      locks.admin.resumeJob('invoices').then(() => route.continue()),
    )
    await findButton(page, 'Resume').click()
    await waitForResult(page, 'invoices was not paused.')
  })

  test('of the CLI has an unknown outcome in a stall, too', async () => {
    const { proxy, sandbox } = await setUp()
    const token = `7.${'a'.repeat(22)}`
    proxy.blackhole()
    const commands = [
      ['release', 'a', '--force', '--fencing-token', '7'],
      ['release', 'a', '--force', '--fencing-token', '7', '--if-waiting'],
      ['release', 'a', '--request'],
      ['release', 'a', '--token', token],
      ['renew', 'a', '--token', token, '--ttl', '1m'],
      ...['pause', 'resume', 'trigger', 'remove'].map((action) => ['job', action, 'a']),
    ]
    const run = (args: string[]) => sandbox.start([...args, '--url', sandbox.url]).ended
    const [shown, ...results] = await Promise.all([['show', 'a'], ...commands].map(run))
    for (const result of results)
      expect(result).toMatchObject({ code: 69, stderr: expect.stringContaining('is unknown') })
    expect(shown).toMatchObject({ code: 69, stderr: expect.not.stringContaining('is unknown') })
  })
})

describe.skipIf(isMissing)('a short stall', () => {
  test('does not pause a page that has just been opened', async () => {
    const { locks, proxy, address } = await setUp()
    await locks.acquire('order')
    const page = await openPage(address)
    await findRow(page, 'order').waitFor()
    proxy.blackhole()
    // The stall ends once a poll has had to return an old reading.
    await page.waitForResponse(async (response) => (await response.json()).ageMs > 2500)
    proxy.heal()
    await locks.acquire('later')
    const response = await page.waitForResponse(async (each) =>
      (await each.text()).includes('later'),
    )
    expect(await response.json()).toMatchObject({ notices: [] })
    await findRow(page, 'later').waitFor()
  })
})
