/** Browser detection and accessibility checks for page tests. */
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
 * A script that resolves when all animations have finished, so that contrast is not measured during
 * a colour transition. It first waits two frames, because a page reacts to a new colour scheme or
 * size only in the next frame.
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

/** Returns the axe-core violations in the elements that match the selector `part`. */
export async function objections(page: Page, part = 'html', contrast = true): Promise<string[]> {
  if (contrast) await page.evaluate(STILL)
  // Inject axe-core by evaluation, because the page's content security policy may block scripts.
  if (!(await page.evaluate(`'axe' in window`))) await page.evaluate(AXE)
  return page.evaluate(`axe
    .run('${part}', { resultTypes: ['violations'], rules: { 'color-contrast': { enabled: ${contrast} } } })
    .then(({ violations }) => violations.map(({ id, nodes }) => location.pathname + ': ' + id + ': ' + nodes[0].html))`)
}
