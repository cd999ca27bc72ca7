/** Reports the state of a server, and what that means for the guarantees. */
import type { Backend, Diagnostic } from '../../contract.ts'
import { advice, error, latency, ok, rights } from '../shared/diagnostics.ts'
import { realRuntime } from '../../runtime/runtime.ts'
import type { Reconnecting } from '../shared/connection-manager.ts'
import { findUnsafeSetup } from './compatibility.ts'
import type { Connection } from './connection.ts'
import { redisError } from './errors.ts'

/** If a clock is further off than this, fences can go back when another server takes over. */
const CLOCK_OFF_MS = 1000

/** The fields of INFO. */
type Facts = ReadonlyMap<string, string>

/** Relatives of Redis that holdfast was not tested with. INFO has its own field for each. */
const RELATIVES = {
  dragonfly_version: 'Dragonfly',
  kvrocks_version: 'Kvrocks',
  mvcc_depth: 'KeyDB',
}

/** What the client expects of replication. */
interface Expectation {
  /** How many replicas must have a grant before it counts. */
  readonly replicas: number
  readonly hasSentinels: boolean
}

export async function diagnose(
  server: Reconnecting<Connection>,
  backend: Backend,
  expectation: Expectation,
): Promise<Diagnostic[]> {
  let found: Diagnostic[]
  try {
    const connection = await server.get()
    found = [...(await settings(connection, expectation)), ...(await times(connection))]
  } catch (cause) {
    const { code, message } = redisError(cause)
    // A user or a proxy may lack INFO, and locks work without it. Some proxies hang up.
    const works = (): Promise<unknown> =>
      backend.execute([{ op: 'inspect', name: 'diagnose:' }])[0]!
    if (
      code === 'UNAVAILABLE' &&
      !(await works().then(
        () => true,
        () => false,
      ))
    )
      return [error('reachability', `no answer: ${message}`)]
    found = [
      advice(
        'settings',
        `they could not be checked (${message}); if this is a proxy, run doctor against each server behind it`,
      ),
    ]
  }
  const trial = await rights(backend)
  if (trial.check !== 'messages') return [...found, trial]
  return [
    ...found,
    advice(
      'messages',
      `${trial.message}, or the user may lack the rights to channels: &holdfast:*`,
    ),
  ]
}

async function settings(connection: Connection, expectation: Expectation): Promise<Diagnostic[]> {
  const infos = (await connection.everywhere('INFO')) as string[]
  return infos.flatMap((info) => {
    const unsafeSetup = findUnsafeSetup(info)
    if (unsafeSetup !== undefined) return [error('setup', unsafeSetup)]
    const facts = new Map(info.split('\r\n').map((line) => line.split(':', 2) as [string, string]))
    return [
      version(facts),
      ...eviction(facts),
      ...persistence(facts),
      replication(facts, expectation),
    ]
  })
}

function version(facts: Facts): Diagnostic {
  const [, relative] = Object.entries(RELATIVES).find(([field]) => facts.has(field)) ?? []
  if (relative)
    return advice('version', `holdfast was not tested with ${relative}; use Redis or Valkey`)
  const valkey = facts.get('valkey_version')
  if (valkey !== undefined) return ok('version', `Valkey ${valkey}`)
  const redis = facts.get('redis_version') ?? 'of unknown version'
  return Number.parseInt(redis, 10) < 6
    ? error('version', `Redis ${redis} is too old; use 6.2 or later`)
    : ok('version', `Redis ${redis}`)
}

/** Returns nothing if the server does not say. */
function eviction(facts: Facts): Diagnostic[] {
  const policy = facts.get('maxmemory_policy')
  if (policy === undefined) return []
  if (policy === 'noeviction') return [ok('eviction', 'if the memory is full, no lock is evicted')]
  const text = `maxmemory-policy is ${policy}, so the server can forget a lock when its memory is full; set it to noeviction`
  return [
    facts.get('maxmemory') === '0'
      ? advice('eviction', `${text} before a maxmemory is set`)
      : error('eviction', text),
  ]
}

/** Returns nothing if the server does not say. */
function persistence(facts: Facts): Diagnostic[] {
  switch (facts.get('aof_enabled')) {
    case undefined:
      return []
    case '1':
      return [
        ok(
          'persistence',
          'appendonly is on; with appendfsync everysec, a power failure can lose the locks of the last two seconds',
        ),
      ]
    default:
      return [
        advice(
          'persistence',
          'appendonly is off: after a restart, a lock that is held can be granted again. Fences still grow',
        ),
      ]
  }
}

function replication(facts: Facts, { replicas: wanted, hasSentinels }: Expectation): Diagnostic {
  const there = Number(facts.get('connected_slaves') ?? 0)
  if (facts.get('role') === 'slave')
    return error('replication', 'this server is a replica; connect to the primary')
  if (there < wanted)
    return error(
      'replication',
      `replicas is ${wanted}, but there are only ${there}: no lock can be granted or renewed`,
    )
  if (there === 0 && hasSentinels)
    return advice(
      'replication',
      'no replica is connected at the moment, so the sentinels cannot fail over; check again later',
    )
  if (there === 0) return ok('replication', 'there are no replicas, so no failover can lose a lock')
  if (wanted === 0)
    return advice(
      'replication',
      `after a failover, a lock that is held can be granted again; set replicas to ${there} to prevent it, at the price that locks stop while a replica is down`,
    )
  if (wanted < there)
    return advice(
      'replication',
      `replicas is ${wanted}, but there are ${there}: after a failover, a lock that is held can be granted again; set it to ${there}`,
    )
  return ok('replication', `all ${there} replicas confirm each lock`)
}

/** Measures how long an answer takes on an open connection, and compares the clocks. */
async function times(connection: Connection): Promise<Diagnostic[]> {
  const [before, sentAt] = [realRuntime.wallMs(), realRuntime.monotonicMs()]
  const answers = (await connection.everywhere('TIME')) as (readonly [string, string])[]
  const tookMs = realRuntime.monotonicMs() - sentAt
  const here = (before + realRuntime.wallMs()) / 2
  return [latency(tookMs), ...answers.map((answer) => clock(answer, here))]
}

function clock([seconds, micros]: readonly [string, string], here: number): Diagnostic {
  const offMs = Number(seconds) * 1000 + Number(micros) / 1000 - here
  const text = `its clock is ${Math.abs(offMs).toFixed(0)} ms ${offMs < 0 ? 'behind' : 'ahead of'} this machine's`
  return Math.abs(offMs) > CLOCK_OFF_MS
    ? advice('clock', `${text}; correct it, or fences can go back when another server takes over`)
    : ok('clock', text)
}
