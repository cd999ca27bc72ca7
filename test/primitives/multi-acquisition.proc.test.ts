import { afterAll, expect, onTestFinished, test } from 'vitest'
import { connect, type Locks } from '../../src/index.ts'
import { RedisServer } from '../harness/servers/redis.ts'

const server = await RedisServer.start()
afterAll(() => server.end())

function createClient(): Locks {
  const locks = connect(`redis://127.0.0.1:${server.port}`)
  onTestFinished(() => locks.close())
  return locks
}

test('failing multi-locks do not make any of 200 tries on a free name fail', async () => {
  const [holder, failing, bystander] = [createClient(), createClient(), createClient()]
  await holder.acquire('taken')
  let failedTries = 0
  for (let count = 0; count < 200; count += 1) {
    const attempt = failing.tryAcquire(['free', 'other', 'taken'])
    const lease = await bystander.tryAcquire('free')
    if (!lease) failedTries += 1
    await lease?.release()
    expect(await attempt).toBeUndefined()
  }
  expect(failedTries).toBe(0)
})

test('multi-locks whose batches race all finish, and never overlap', async () => {
  const inUse = new Set<string>()
  const work = async (index: number): Promise<void> => {
    const locks = createClient()
    const names = [`0-${index}`, ...['b', 'c', 'd', 'e', 'f'].toSpliced(index, 1)]
    for (let round = 0; round < 20; round += 1)
      await locks.run(names, async () => {
        expect(names.filter((name) => inUse.has(name))).toEqual([])
        for (const name of names) inUse.add(name)
        await new Promise(setImmediate)
        for (const name of names) inUse.delete(name)
      })
  }
  await Promise.all([0, 1, 2, 3].map(work))
})
