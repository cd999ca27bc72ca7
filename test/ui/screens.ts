/**
 * `npm run generate screens`: creates the light and dark dashboard screenshots in docs/images, and the
 * site's preview image. Needs Chromium, and takes two minutes. The page uses the system font,
 * which was Inter for the committed pictures.
 */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { pathToFileURL } from 'node:url'
import { chromium } from 'playwright-core'
import { RedisServer } from '../harness/servers/redis.ts'
import { startDemoWorkload } from './demo-workload.ts'

const server = await RedisServer.start()
const ui = spawn(
  process.execPath,
  ['bin/holdfast.cjs', 'ui', '--url', server.url, '--allow-release'],
  {
    stdio: ['ignore', 'pipe', 'inherit'],
  },
)
const [address] = (await once(ui.stdout, 'data')) as [Buffer]
await startDemoWorkload(server.url)
const browser = await chromium.launch({ executablePath: '/usr/bin/chromium' })
const page = await browser.newPage({
  viewport: { width: 1440, height: 976 },
  deviceScaleFactor: 1.5,
})
await page.goto(String(address).trim())
await page.getByText('Not renewing').waitFor()
await page.getByRole('link', { name: 'order:48213' }).click()
await page.locator('aside').waitFor()
await page.locator('.server').evaluate((text) => (text.textContent = 'redis://my-redis'))
// The picture of the site is light, so that comes last.
for (const colorScheme of ['dark', 'light'] as const) {
  await page.emulateMedia({ colorScheme })
  await page.screenshot({
    path: `docs/images/dashboard-${colorScheme}.png`,
    fullPage: true,
  })
}
// The site's link preview image.
await page.setViewportSize({ width: 800, height: 420 })
await page.goto(String(pathToFileURL('docs/images/frozen.svg')))
await page.screenshot({ path: 'docs/images/frozen.png' })
await browser.close()
ui.kill()
await server.end()
process.exit()
