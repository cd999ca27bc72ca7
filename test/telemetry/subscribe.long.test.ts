import { pino } from 'pino'
import { expect, onTestFinished, test } from 'vitest'
import { subscribe } from '../../src/index.ts'
import { createWorld } from '../harness/helpers/world.ts'

test('each subscription receives events until it is ended', async () => {
  const { locks } = createWorld()
  const names: string[] = []
  const listener = ({ lockName }: { lockName: string }): void => void names.push(lockName)
  const unsubscribe = subscribe('holdfast:acquire', listener)
  onTestFinished(subscribe('holdfast:acquire', listener))
  await locks.acquire('a')
  unsubscribe()
  unsubscribe()
  await locks.acquire('b')
  expect(names).toEqual(['a', 'a', 'b'])
})

test('job events are included', async () => {
  const { time, locks } = createWorld()
  const types: string[] = []
  onTestFinished(subscribe('holdfast:job', ({ type }) => types.push(type)))
  await time.runUntilSettled(locks.job('report', { cron: '@daily' }, () => {}).run())
  expect(types).toEqual(['started', 'succeeded'])
})

test("an event does not replace the name of pino's logger", async () => {
  const lines: string[] = []
  const logger = pino({ name: 'orders' }, { write: (line) => void lines.push(line) })
  onTestFinished(subscribe('holdfast:acquire', (event) => logger.info(event, 'acquired')))
  await createWorld().locks.acquire('a')
  expect(JSON.parse(lines.join(''))).toMatchObject({ name: 'orders', lockName: 'a' })
})

test('a misspelled event and a missing listener are rejected', () => {
  expect(() => subscribe('lost' as never, () => {})).toThrow(/unknown event .*holdfast:lost/)
  expect(() => subscribe('holdfast:lost', undefined as never)).toThrow('needs a function')
})
