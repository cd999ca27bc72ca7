/**
 * The balances of transfer.ts in Redis. Set `REDIS_URL`, and import this file there instead of
 * transfer-postgres.ts.
 *
 * On Redis Cluster, give the guard a `new Cluster([{ host, port }])` of ioredis. A script works on
 * one hash slot, so start every lock name and key with one hash tag, as in `{bank}:account:7`. All
 * accounts are then on one shard.
 */
import type { MultiLease } from 'holdfast'
import { redisGuard } from 'holdfast/fencing'
import { Redis } from 'ioredis'

const url = process.env['REDIS_URL']
if (!url) throw new Error('set REDIS_URL to the server of your accounts')

const guard = redisGuard(new Redis(url))
const toKey = (id: string): string => `account:${id}`
// One script writes both keys. With two calls of `guard.set`, a crash or a lost lease between them
// would lose the money.
const setBoth = guard.script(`return redis.call('MSET', KEYS[1], ARGV[1], KEYS[2], ARGV[2])`)

export async function readBalance(lease: MultiLease, id: string): Promise<number> {
  const cents = await guard.get(lease, toKey(id))
  if (cents === null) throw new Error(`no account ${id}`)
  return Number(cents)
}

export async function writeBalances(
  lease: MultiLease,
  ids: [string, string],
  balances: [number, number],
): Promise<void> {
  await setBoth(lease, { keys: ids.map(toKey), args: balances })
}
