/** Browser detection and accessibility checks for page tests. */

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import type { Page } from 'playwright-core'

const BROWSER_BINARY = 'chromium'

/** The reason for a skipped test. */
export const BROWSER_SKIP_REASON = `needs ${BROWSER_BINARY}: apt-get install ${BROWSER_BINARY}`

export function hasBrowser(): boolean {
  return spawnSync(BROWSER_BINARY, ['--version'], { stdio: 'ignore' }).status === 0
}

const AXE_SOURCE = readFileSync(createRequire(import.meta.url).resolve('axe-core'), 'utf8')

/**
 * A script that resolves when all animations have finished, so that contrast is not measured during
 * a colour transition. It first waits two frames, because a page reacts to a new colour scheme or
 * size only in the next frame.
 */
const WAIT_FOR_ANIMATIONS = `(async () => {
  const frame = () => new Promise((resolve) => requestAnimationFrame(resolve))
  for (let moving; moving?.length !== 0;) {
    await frame()
    await frame()
    moving = document.getAnimations().filter(({ playState }) => playState === 'running')
    await Promise.allSettled(moving.map(({ finished }) => finished))
  }
})()`

/** Returns the axe-core violations in the elements that match the `selector`. */
export async function findAccessibilityViolations(
  page: Page,
  selector = 'html',
  checkContrast = true,
): Promise<string[]> {
  if (checkContrast) await page.evaluate(WAIT_FOR_ANIMATIONS)
  // Inject axe-core by evaluation, because the page's content security policy may block scripts.
  if (!(await page.evaluate(`'axe' in window`))) await page.evaluate(AXE_SOURCE)
  return page.evaluate(`axe
    .run('${selector}', { resultTypes: ['violations'], rules: { 'color-contrast': { enabled: ${checkContrast} } } })
    .then(({ violations }) => violations.map(({ id, nodes }) => location.pathname + ': ' + id + ': ' + nodes[0].html))`)
}
