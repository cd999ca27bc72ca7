/**
 * Runs on one machine, with a local Redis server and `npm install ioredis`: a stale holder's reads
 * and writes are rejected, because the server checks the fencing token and runs the command
 * atomically.
 */
import { connect } from 'holdfast'
import { redisGuard } from 'holdfast/fencing'
import { Redis } from 'ioredis'

const client = new Redis()
const locks = connect(client)
const guard = redisGuard(client)

const first = await locks.acquire('account:7')
await guard.set(first, 'account:7', 100)
console.log(`the first holder reads ${await guard.get(first, 'account:7')}`)

// The first holder is paused or partitioned for longer than its TTL. Its lease expires, and another
// client gets the lock. holdfast warns of the loss with HOLDFAST_LEASE_LOST.
await locks.admin.forceRelease('account:7', first.fencingToken)
await locks.run('account:7', async (lease) => {
  console.log(
    `the second holder leaves ${await guard.call<number>(lease, 'DECRBY', 'account:7', 30)}`,
  )
})

// The first holder resumes.
await attempt('write', guard.set(first, 'account:7', 100 - 50))
await attempt('read', guard.get(first, 'account:7'))

// A script runs several commands, or uses several keys, atomically after the check. Keys with
// {account:7} are in the same slot of a cluster.
const move = guard.script<number>(`
  redis.call('DECRBY', KEYS[1], ARGV[1])
  return redis.call('INCRBY', KEYS[2], ARGV[1])`)
await locks.run('account:7', async (lease) => {
  const saved = await move(lease, { keys: ['account:7', '{account:7}:savings'], args: [20] })
  console.log(`the third holder has saved ${saved}`)
})

await locks.close()
client.disconnect()

async function attempt(what: string, access: Promise<unknown>): Promise<void> {
  try {
    await access
    console.log(`the late ${what} was accepted`)
  } catch (error) {
    if ((error as { code?: string }).code !== 'STALE_FENCING_TOKEN') throw error
    console.log(`the late ${what} is refused`)
  }
}
