/** Runs the snippet for rolling reboots on simulated time. */

import { expect, test } from 'vitest'
import { createWorld } from '../../harness/helpers/world.ts'
import { readAsJavaScript, runModule } from './helpers/run-module.ts'

test('two of five hosts reboot, and the next one only after one of them is back', async () => {
  const { time, createProcess } = createWorld()
  const code = readAsJavaScript('rolling-reboot')
  async function takeSlotAndExit() {
    const { locks } = createProcess()
    const { takeRebootSlot } = await runModule<'takeRebootSlot'>(code, { locks })
    const slot = await takeRebootSlot()
    await locks.close()
    return slot as { name: string; token: string } | undefined
  }
  async function startHosts(length: number) {
    const slots = await time.runUntilSettled(Promise.all(Array.from({ length }, takeSlotAndExit)))
    return slots.filter((slot) => slot !== undefined)
  }

  const rebooting = await startHosts(5)
  expect(rebooting).toHaveLength(2)
  await time.advance(600_000)
  expect(await startHosts(3)).toEqual([])

  const { name, token } = rebooting[1]!
  await time.runUntilSettled(createProcess().locks.release(name, token))
  expect(await startHosts(3)).toMatchObject([{ name }])
})
