/** Whether a test can open a page, and what an accessibility checker says about one. */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import type { Page } from 'playwright-core'

const PROGRAM = 'chromium'

/** The reason for a skipped test. */
export const MISSING = `needs ${PROGRAM}: apt-get install ${PROGRAM}`

export function hasBrowser(): boolean {
  return spawnSync(PROGRAM, ['--version'], { stdio: 'ignore' }).status === 0
}

const AXE = readFileSync(createRequire(import.meta.url).resolve('axe-core'), 'utf8')

/**
 * Resolves when nothing on the page moves. Otherwise the checker measures the contrast of a colour that is fading into another one. A page
 * reacts to a new colour scheme or size in the next frame, so this waits for two frames first.
 */
const STILL = `(async () => {
  const frame = () => new Promise((resolve) => requestAnimationFrame(resolve))
  for (let moving; moving?.length !== 0;) {
    await frame()
    await frame()
    moving = document.getAnimations().filter(({ playState }) => playState === 'running')
    await Promise.allSettled(moving.map(({ finished }) => finished))
  }
})()`

/** Returns what the accessibility checker finds on the page, or only in the elements that match `part`. */
export async function objections(page: Page, part = 'html', contrast = true): Promise<string[]> {
  if (contrast) await page.evaluate(STILL)
  // The page may not allow foreign scripts, so the browser runs this one for the test.
  if (!(await page.evaluate(`'axe' in window`))) await page.evaluate(AXE)
  return page.evaluate(`axe
    .run('${part}', { resultTypes: ['violations'], rules: { 'color-contrast': { enabled: ${contrast} } } })
    .then(({ violations }) => violations.map(({ id, nodes }) => location.pathname + ': ' + id + ': ' + nodes[0].html))`)
}
