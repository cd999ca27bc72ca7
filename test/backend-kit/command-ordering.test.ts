import { expect, test } from 'vitest'
import { CommandOrdering } from '../../src/backend-kit/command-ordering.ts'
import type { Command } from '../../src/contract.ts'

const TIMES = { ttlMs: 1000, waiterTtlMs: 1000 }

function acquire(name: string, ownerToken: string, blocking = true): Command {
  const request = { name, ownerToken, weight: 1, capacity: 1, blocking, ...TIMES }
  return { op: 'acquire', request }
}

test('an acquire that waits for a release in its batch is not overtaken by a later batch', async () => {
  const ordering = new CommandOrdering()
  const started: string[] = []
  let finishRelease = (): void => {}
  const release = new Promise<void>((resolve) => (finishRelease = resolve))
  const execute = (command: Command): Promise<void> => {
    if (command.op !== 'acquire') return release
    started.push(command.request.ownerToken)
    return new Promise(() => {})
  }
  const ref = { name: 'a', ownerToken: 'holder' }
  void ordering.execute([{ op: 'release', ref, retainMs: 0 }, acquire('a', 'first')], execute)
  void ordering.execute([acquire('a', 'second', false), acquire('b', 'other name')], execute)
  finishRelease()
  await expect.poll(() => started).toEqual(['other name', 'first', 'second'])
  void ordering.execute([acquire('a', 'third')], execute)
  expect(started.at(-1)).toBe('third')
})
