/** The warning of a long hold under `NODE_DEBUG`, which a process reads only when it starts. */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'

test.for([
  `locks.run('a', hang)`,
  `locks.tryRun(['a', 'b'], hang)`,
  `locks.acquire('a')`,
  `locks.semaphore('a', 2).tryAcquire()`,
])('the stack of %s begins with its caller', async (call) => {
  const program = `
    import { connect } from 'holdfast'
    import { memoryBackend, simulatedTime } from 'holdfast/testing'
    const time = simulatedTime()
    const locks = connect(memoryBackend({ clocks: time.runtime() }), { runtime: time.runtime() })
    const hang = () => new Promise(() => {})
    function handleCheckout() { ${call} }
    handleCheckout()
    await time.advance(70_000)`
  const env = { ...process.env, NODE_DEBUG: 'holdfast' }
  const { stderr } = await promisify(execFile)(process.execPath, ['-e', program], { env })
  expect(stderr).toMatch(/HOLDFAST_LONG_HOLD.*\n +at handleCheckout /)
})
