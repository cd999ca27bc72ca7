/** When a watch reads its key, to find the changes from before it was active. */

import { expect, test } from 'vitest'
import type { WatchHandlers } from '../../../../src/backends/etcd/grpc/watches.ts'
import { KeyWatch } from '../../../../src/backends/etcd/notifications/key-watch.ts'
import { getPrefixRange } from '../../../../src/backends/etcd/queue/keys.ts'
import type { StoredRequest } from '../../../../src/backends/etcd/queue/records.ts'
import { simulatedTime } from '../../../../src/testing/simulated.ts'

/** A waiter has joined at revision 100, behind three others. Its blocker has since been deleted. */
function watchDeletedBlocker(createdAtRevision: number) {
  const time = simulatedTime()
  const log: string[] = []
  let handlers!: WatchHandlers
  const source = {
    name: 'lock:a',
    range: getPrefixRange('a/'),
    runtime: time.runtime(),
    watches: { watch: (_: unknown, given: WatchHandlers) => ((handlers = given), () => {}) },
    read: async () => (log.push('read'), { revision: createdAtRevision, requests: [] }),
  }
  const blocker = { key: Buffer.from('a/1'), createRevision: 99, modRevision: 99 } as StoredRequest
  const watch = new KeyWatch(source, blocker, () => log.push('change'), { from: 100, until: 103 })
  handlers.onCreated(createdAtRevision)
  return { time, log, watch }
}

test.each([103, 0])(
  'at revision %i, the queue may have drained, so it reads at once',
  async (at) => {
    const { time, log } = watchDeletedBlocker(at)
    await time.flush()
    expect(log).toEqual(['read', 'change'])
  },
)

test('while others must still be ahead, it reads later', async () => {
  const { time, log } = watchDeletedBlocker(102)
  await time.advance(200)
  expect(log).toEqual([])
  await time.advance(100)
  expect(log).toEqual(['read', 'change'])
})

test('a waiter that has had its turn by then needs no read', async () => {
  const { time, log, watch } = watchDeletedBlocker(102)
  watch.close()
  await time.advance(1000)
  expect(log).toEqual([])
})
