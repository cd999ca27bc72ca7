/**
 * `npm run generate screens`: creates the light and dark dashboard screenshots in docs/images, and the
 * site's preview image. Needs Chromium, and takes two minutes.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { chromium } from 'playwright-core'
import { RedisServer } from '../../harness/servers/redis.ts'
import { DemoWorkload, writeDemoHistory } from './demo-workload.ts'

const server = await RedisServer.start()
const folder = mkdtempSync(join(tmpdir(), 'holdfast-screens-'))
const file = join(folder, 'day')
writeDemoHistory(file)
const ui = spawn(
  process.execPath,
  ['bin/holdfast.cjs', 'ui', '--url', server.url, '--history-file', file],
  {
    stdio: ['ignore', 'pipe', 'inherit'],
  },
)
const [address] = (await once(ui.stdout, 'data')) as [Buffer]
await new DemoWorkload(server.url).start()
const browser = await chromium.launch({ executablePath: '/usr/bin/chromium' })
const page = await browser.newPage({
  viewport: { width: 1200, height: 860 },
  deviceScaleFactor: 1.5,
})
await page.goto(String(address).trim())
await page.getByRole('heading').getByText('has stopped renewing').waitFor()
await page.locator('.server').evaluate((text) => (text.textContent = 'redis://my-redis'))
// The picture ends between two rows.
const { y: height } = (await page.locator('.timeline > .rows > li').nth(5).boundingBox())!
// The picture of the site is light, so that comes last.
for (const colorScheme of ['dark', 'light'] as const) {
  await page.emulateMedia({ colorScheme })
  await page.screenshot({
    path: `docs/images/dashboard-${colorScheme}.png`,
    clip: { x: 0, y: 0, width: 1200, height },
  })
}
// The site's link preview image.
await page.setViewportSize({ width: 800, height: 420 })
await page.goto(String(pathToFileURL('docs/images/frozen.svg')))
await page.screenshot({ path: 'docs/images/frozen.png' })
await browser.close()
ui.kill()
await server.end()
rmSync(folder, { recursive: true })
process.exit()
