/** Tests of who gets which hint. Hints may be lost, so a test only waits for those that must come when nothing goes wrong. */
import assert from 'node:assert/strict'
import type { Sentences } from './harness.ts'

export const hinting: Sentences = {
  'a waiter hears that it holds when the holder leaves': async (trial) => {
    const holder = await trial.held()
    await trial.wakes([await trial.waiting()], () => trial.leave(holder))
  },
  'a waiter hears it through another backend on the same coordinator': async (trial) => {
    const holder = await trial.held()
    const on = await trial.another()
    await trial.wakes([await trial.waiting({ on })], () => trial.leave(holder), on)
  },
  'a waiter behind a heavy one hears it when that one gives up': async (trial) => {
    await trial.held({ capacity: 3, weight: 2 })
    const heavy = await trial.waiting({ capacity: 3, weight: 2 })
    await trial.wakes([await trial.waiting({ capacity: 3, weight: 1 })], () => trial.leave(heavy))
  },
  'a waiter hears it when the holder is evicted': async (trial) => {
    const holder = await trial.held()
    await trial.wakes([await trial.waiting()], () => trial.evict(holder))
  },
  'a listener that has stopped hears nothing': async (trial) => {
    const holder = await trial.held()
    const waiter = await trial.waiting()
    const ended = trial.hints()
    ended.stop()
    ended.stop()
    await trial.wakes([waiter], () => trial.leave(holder))
    assert.deepEqual(ended.hints, [])
  },
}
