/**
 * Runs before every test file. Many tests provoke the library's warnings, so they are collected,
 * and shown only with a test that fails. Node prints all other warnings, which may reveal a bug.
 */

import { afterAll, beforeEach } from 'vitest'

/** Node reports `stripTypeScriptTypes` as experimental. */
const EXPECTED_TYPES = new Set(['HoldfastWarning', 'ExperimentalWarning'])
const MAX_SHOWN = 10

const warnings: string[] = []
/** Node's own listener. An earlier file of this process may have replaced it already. */
const printWarning = process.listeners('warning').find(({ name }) => name === 'onWarning')

function collect(warning: Error & { readonly code?: string }): void {
  if (EXPECTED_TYPES.has(warning.name))
    warnings.push(`[${warning.code ?? warning.name}] ${warning.message}`)
}

// This filter stays after the file has ended, because a client that it left open may still warn.
if (printWarning)
  process.off('warning', printWarning).on('warning', (warning) => {
    if (!EXPECTED_TYPES.has(warning.name)) printWarning(warning)
  })
process.on('warning', collect)
afterAll(() => void process.off('warning', collect))

beforeEach(({ onTestFailed }) => {
  const earlierCount = warnings.length
  onTestFailed(async ({ task }) => {
    // Node emits a warning in the next tick.
    await new Promise((resolve) => process.nextTick(resolve))
    const [error] = task.result?.errors ?? []
    const emitted = warnings.slice(earlierCount)
    if (!error || emitted.length === 0) return
    const omitted = emitted.length > MAX_SHOWN ? [`and ${emitted.length - MAX_SHOWN} more`] : []
    const lines = [...emitted.slice(0, MAX_SHOWN), ...omitted]
    error.message += `\n\nWarnings during this test:\n${lines.join('\n')}\n`
  })
})
