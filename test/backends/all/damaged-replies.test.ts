/**
 * Fuzzes the code that reads replies. Each backend talks to a scripted server that damages some of
 * its replies, events and errors. A call may only return a result or throw a `HoldfastError`, and
 * nothing may be thrown in the background.
 *
 * MySQL, MongoDB and Kubernetes are in `damaged-replies.proc.test.ts`, and gRPC in
 * `etcd/grpc/connection.test.ts`.
 */

import {
  appendFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { expect, onTestFinished, test } from 'vitest'
import { EtcdBackend } from '../../../src/backends/etcd/backend.ts'
import { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import type { Connection as EtcdConnection } from '../../../src/backends/etcd/grpc/connection.ts'
import { grpcStatusToError } from '../../../src/backends/etcd/grpc/errors.ts'
import * as codecs from '../../../src/backends/etcd/grpc/proto/etcd_pb.ts'
import {
  decodeResponse,
  type MessageInit,
  type Method,
  type RpcRequest,
} from '../../../src/backends/etcd/grpc/rpc.ts'
import { encodeChecksummed } from '../../../src/backends/file/log-line.ts'
import {
  decodeVersionFile,
  encodeVersionFile,
} from '../../../src/backends/file/network-fs/version.ts'
import { memoryBackend } from '../../../src/backends/memory/index.ts'
import { PostgresBackend } from '../../../src/backends/postgres/backend.ts'
import { CommitMonitor } from '../../../src/backends/postgres/commit-monitor.ts'
import { RedisBackend } from '../../../src/backends/redis/backend.ts'
import type { RedisConnectionFactory } from '../../../src/backends/redis/drivers/connection.ts'
import { SentinelClient } from '../../../src/backends/redis/topology/sentinel.ts'
import type { Backend, Command, Op } from '../../../src/contract.ts'
import { describeOverdueHolder } from '../../../src/core/request/format-owner.ts'
import { decodeOwnerInfo } from '../../../src/core/request/owner-metadata.ts'
import { LockBusyError } from '../../../src/errors/errors.ts'
import { type Runtime, sleepFor } from '../../../src/runtime/runtime.ts'
import { CasBackend } from '../../../src/store/backend.ts'
import type { Store, WriteRequest } from '../../../src/store/store.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  HOSTILE_STRINGS,
  corrupt,
  corruptBytes,
  expectOnlyHoldfastErrors,
  expectResultsOrHoldfastErrors,
  pick,
} from '../../harness/helpers/corruption.ts'
import { SEED, RUN_MULTIPLIER } from '../../harness/helpers/settings.ts'

const QUIET = { logger: { debug() {}, warn() {} } }
const METADATA = JSON.stringify({
  ...{ host: 'web-1', pid: 7, user: 'app', label: 'report', traceparent: '00-1-2-01' },
  ...{ ttlMs: 1000, renewalTtlMs: 1000, maxHoldMs: 5000, waitedMs: 1, previousInBatch: 'a' },
  ...{ parentLock: { name: 'a', fencingToken: '1' }, releaseTargets: '1', forceReleaseTarget: '1' },
})

/** The link to a scripted server. */
class Link {
  readonly runtime: Runtime

  constructor(runtime: Runtime) {
    this.runtime = runtime
  }

  damageSometimes<T>(value: T): T {
    const { random } = this.runtime
    return random() < 0.15 ? (corrupt(value, random) as T) : value
  }

  /** Delivers a reply after a round trip, or sometimes an error. */
  async reply<T>(value: T): Promise<T> {
    const { random } = this.runtime
    await sleepFor(this.runtime, 5)
    if (random() > 0.03) return this.damageSometimes(value)
    const code = pick(random, [undefined, 7, '42P01', '40001', ...HOSTILE_STRINGS])
    throw Object.assign(new Error(pick(random, HOSTILE_STRINGS)), { code })
  }

  /** Delivers an event from a timer, where an exception is uncaught, as in a socket's handler. */
  emit<T>(event: T, listener: (event: T) => void): void {
    this.runtime.after(5, () => listener(this.damageSometimes(event)))
  }

  /** Returns a reply of the Redis script or the SQL function. */
  createReply(op: string): unknown {
    if (op === 'inspect')
      return [1, 1, [1, 2].map((token) => [token, 1, 9000, 9000, 1e5, 0, METADATA]), 3]
    if (op !== 'acquire' && op !== 'renew') return 1
    return pick(this.runtime.random, [
      ['held', 1, 1e7],
      ['held', 1, 1e7],
      ['waiting', 1, 1e7, 1, 1e5],
      op === 'acquire' ? ['rejected', 'busy', 1e5, 1, METADATA] : ['not-found', 0],
    ])
  }
}

function createRedisClient(link: Link, isCluster = false): RedisConnectionFactory {
  const info = [
    ...['redis_version:8.0.0', 'role:master', 'maxmemory_policy:noeviction'],
    ...['connected_slaves:1', `cluster_enabled:${Number(isCluster)}`],
  ].join('\r\n')
  const getSlotOwner = (): string => link.damageSometimes('primary:6379')
  const replies: Record<string, unknown> = {
    INFO: info,
    TIME: ['1767225600', '0'],
    WAIT: 1,
    'SENTINEL REPLICAS': [['ip', 'replica', 'port', '6379']],
    'SENTINEL MASTER': ['config-epoch', '1', 'flags', 'master'],
    'SENTINEL GET-MASTER-ADDR-BY-NAME': ['primary', '6379'],
  }
  return {
    isCluster,
    open: async (events) => ({
      ...(isCluster && { getSlotOwner }),
      run(_script, [key], args, onSent) {
        onSent?.()
        link.emit(`1 ${key}`, (message) => typeof message === 'string' && events.message(message))
        const ops = args.flatMap(
          (arg) => /^(?:acquire|renew|inspect|(?:forceR|r)elease)$/m.exec(arg) ?? [],
        )
        return link.reply(ops.length === 0 ? [info, info] : ops.map((op) => link.createReply(op)))
      },
      sendToPrimaries: async (name, subcommand) => [
        await link.reply(replies[`${name} ${subcommand}`] ?? replies[name]),
      ],
      async *scan() {
        yield await link.reply(['holdfast:{lock:a}'])
      },
      subscribe: () => link.reply(1),
    }),
  }
}

function createSentinelBackend(link: Link): Backend {
  const { runtime } = link
  const options = {
    name: 'main',
    sentinels: [1, 2, 3].map((port) => ({ host: 'sentinel', port })),
    createSentinelClient: () => createRedisClient(link),
    createPrimaryClient: () => createRedisClient(link),
  }
  return new RedisBackend(new SentinelClient(options, runtime), { replicas: 1 }, { runtime })
}

function createPostgresBackend(link: Link): Backend {
  const createRow = (
    sql: string,
    [, second, third]: readonly unknown[],
  ): Record<string, unknown> => {
    if (sql.includes('list_1')) {
      const page =
        second === '' ? { names: ['lock:a'], after: 'lock:a' } : { names: [], after: null }
      const columns = sql.match(/page_\d+/g)!
      return Object.fromEntries(columns.map((column) => [column, JSON.stringify(page)]))
    }
    if (sql.includes('command_1')) return { replies: JSON.stringify(link.createReply(third as Op)) }
    if (!sql.includes('execute_1')) return { pid: 1, version: '18', wait_events: '[]' }
    const batch = JSON.parse(second as string) as { commands: Command[] }[]
    const replies = batch.map(({ commands }) => commands.map(({ op }) => link.createReply(op)))
    return { replies: JSON.stringify(replies) }
  }
  return new PostgresBackend(async (events) => {
    let channel = ''
    return {
      server: 'simulated',
      pid: 1,
      listen: async (name) => (channel = name),
      query(sql, values = []) {
        link.emit('1 lock:a', (text) => {
          if (typeof text === 'string') events.onNotification(channel, text)
        })
        return link.reply([createRow(sql, values)])
      },
    }
  }, link.runtime)
}

function createCasBackend(link: Link): Backend {
  const { runtime } = link
  const documents = new Map<string, WriteRequest>()
  const store: Store = {
    kind: 'map',
    read(name) {
      const { version = '', value = '' } = documents.get(name) ?? {}
      return link.reply({ version, value: link.damageSometimes(value), nowMs: runtime.wallMs() })
    },
    async compareAndSet(request) {
      const isCurrent = (documents.get(request.name)?.version ?? '') === request.expectedVersion
      if (isCurrent) documents.set(request.name, request)
      return link.reply(isCurrent)
    },
    readSummary: (name) => link.reply(link.damageSometimes(documents.get(name)?.summary ?? '')),
    async *list(prefix) {
      yield link.reply([...documents.keys()].filter((key) => key.startsWith(prefix)))
    },
    close: async () => {},
  }
  return new CasBackend(store, { runtime })
}

/** A server that stores keys, but ignores conditions: its transactions fail at random. */
function createEtcdBackend(link: Link): Backend {
  const { runtime } = link
  const { random } = runtime
  const keys = new Map<string, MessageInit<'KeyValue'>>()
  const watches = new Set<(events: readonly MessageInit<'Event'>[]) => void>()
  let revision = 1
  const read = ({ key, rangeEnd }: RpcRequest<'Range'>): MessageInit<'RangeResponse'> => {
    const isIn = (other: Buffer): boolean =>
      rangeEnd ? other.compare(key!) >= 0 && other.compare(rangeEnd) < 0 : other.equals(key!)
    const kvs = [...keys.values()].filter((kv) => isIn(kv.key!))
    return { header: { revision }, kvs, count: kvs.length, more: false }
  }
  const apply = (op: MessageInit<'RequestOp'>): MessageInit<'ResponseOp'> => {
    if (op.requestTxn) return { responseTxn: transact(op.requestTxn) }
    if (op.requestRange) return { responseRange: read(op.requestRange) }
    const write = (op.requestPut ?? op.requestDeleteRange) as MessageInit<'KeyValue'>
    const name = String(write.key)
    const kv = { createRevision: ++revision, ...keys.get(name), ...write, modRevision: revision }
    for (const notify of watches) notify([{ type: op.requestPut ? 0 : 1, kv }])
    if (!op.requestPut) return { responseDeleteRange: { deleted: Number(keys.delete(name)) } }
    keys.set(name, kv)
    return { responsePut: {} }
  }
  const transact = (request: RpcRequest<'Txn'>): MessageInit<'TxnResponse'> => {
    const succeeded = !request.compare || random() < 0.7
    const responses = ((succeeded ? request.success : request.failure) ?? []).map(apply)
    return { header: { revision }, succeeded, responses }
  }
  const respond = (method: Method, request: object): object => {
    if (method === 'Txn') return transact(request)
    if (method === 'Range') return read(request)
    return { header: { revision }, id: 1n, ttl: 30, version: '3.6.9', leader: 1n, token: 'a' }
  }
  const encode = (method: Method, response: unknown): Buffer => {
    const codec = { ...codecs }[`${method}Response`]
    try {
      const bytes = Buffer.from(
        codec.encode(codec.fromPartial(response as never) as never).finish(),
      )
      return random() < 0.05 ? corruptBytes(bytes, random) : bytes
    } catch {
      // The damage cannot be encoded.
      return Buffer.alloc(0)
    }
  }
  const connection: EtcdConnection = {
    endpoint: 'http://etcd',
    async call(method, requests) {
      try {
        const replies = await Promise.all(
          requests.map((request) => link.reply(respond(method, request))),
        )
        return replies.map((reply, index) =>
          decodeResponse(method, encode(method, reply), requests[index]),
        )
      } catch (error) {
        throw grpcStatusToError(pick(random, [2, 5, 8, 14, 14, 16, NaN]), (error as Error).message)
      }
    },
    watch(listener) {
      let end!: () => void
      const ended = new Promise<void>((resolve) => (end = resolve))
      let isEnded = false
      const send = (response: MessageInit<'WatchResponse'>): void =>
        link.emit(response, (reply) => {
          try {
            if (!isEnded) listener(decodeResponse('Watch', encode('Watch', reply)))
          } catch {
            // As in the real connection, an exception ends the stream.
            stream.end()
          }
        })
      const stream = {
        ended,
        end() {
          isEnded = true
          end()
        },
        send({ createRequest }: RpcRequest<'Watch'>) {
          if (!createRequest) return
          const { watchId = 0 } = createRequest
          send({ watchId, created: true, canceled: false })
          watches.add((events) => isEnded || send({ watchId, events }))
        },
      }
      return stream
    },
  }
  const dependencies = {
    runtime,
    connectionFactory: async () => connection,
    resolveHost: async () => ['192.0.2.1'],
  }
  return new EtcdBackend(new EtcdClient({ endpoints: ['http://etcd'], user: 'app' }, dependencies))
}

/** A correct backend, whose requests have the metadata of a hostile client. */
function createBackendWithDamagedMetadata({ runtime }: Link): Backend {
  return createBackendWithMetadata(runtime, () =>
    JSON.stringify(corrupt(JSON.parse(METADATA), runtime.random)),
  )
}

function createBackendWithMetadata(
  runtime: Runtime,
  replace: (original: string) => string,
): Backend {
  const backend = memoryBackend({ clocks: runtime })
  const execute = backend.execute.bind(backend)
  const withDamage = <C extends Command>(command: C): C => {
    if (command.op !== 'acquire') return command
    const metadata = replace(command.request.metadata ?? '{}')
    return { ...command, request: { ...command.request, metadata } }
  }
  backend.execute = (commands) => execute(commands.map(withDamage))
  return backend
}

test.each<[string, (link: Link) => Backend]>([
  ['Redis', (link) => new RedisBackend(createRedisClient(link), {}, { runtime: link.runtime })],
  [
    'Redis Cluster',
    (link) => new RedisBackend(createRedisClient(link, true), {}, { runtime: link.runtime }),
  ],
  ['Redis Sentinel with WAIT', createSentinelBackend],
  ['PostgreSQL', createPostgresBackend],
  ['a compare-and-swap store', createCasBackend],
  ['etcd', createEtcdBackend],
  ['the metadata of other clients', createBackendWithDamagedMetadata],
])('damaged replies only fail calls: %s', async (_, createBackend) => {
  for (let run = 0; run < 40 * RUN_MULTIPLIER; run += 1) {
    const time = new SimulatedTime(SEED * 10_000 + run, () => setImmediate())
    const runtime = time.runtime()
    const locks = connect(createBackend(new Link(runtime)), {
      ...QUIET,
      runtime,
      requestTimeoutMs: 500,
      slowAcquireAfterMs: 100,
    })
    await time.runUntilSettled(expectResultsOrHoldfastErrors(locks, 500))
    await time.runUntilSettled(locks.close())
    runtime.kill()
  }
})

test("damaged records in a job's log only fail calls", async () => {
  for (let run = 0; run < 40 * RUN_MULTIPLIER; run += 1) {
    const time = new SimulatedTime(SEED * 10_000 + run, () => setImmediate())
    const runtime = time.runtime()
    const damageRecord = (metadata: string): string => {
      const { jobRecord, ...owner } = JSON.parse(metadata) as { jobRecord?: unknown }
      if (!jobRecord || runtime.random() < 0.5) return metadata
      return JSON.stringify({ ...owner, jobRecord: corrupt(jobRecord, runtime.random) })
    }
    const backend = createBackendWithMetadata(runtime, damageRecord)
    const locks = connect(backend, { ...QUIET, runtime })
    // An error of the function is stored too.
    const job = locks.job('a', { cron: '* * * * *' }, ({ attempt }) => {
      if (attempt === 1) throw new LockBusyError('b', {})
    })
    job.start()
    for (let minute = 0; minute < 5; minute += 1) {
      await time.advance(60_000)
      const { admin } = locks
      const operation = (['pauseJob', 'triggerJob', 'resumeJob'] as const)[minute - 1]
      const calls = [
        job.run(),
        admin.inspectJob('a'),
        Array.fromAsync(admin.listJobs()),
        ...(operation ? [admin[operation]('a')] : []),
      ]
      await time.runUntilSettled(expectOnlyHoldfastErrors(calls))
    }
    await time.runUntilSettled(expectOnlyHoldfastErrors([locks.admin.removeJob('a')]))
    await time.runUntilSettled(locks.close())
    runtime.kill()
  }
})

test('no field of the metadata makes the description of a holder throw', () => {
  const { random } = new SimulatedTime(SEED).runtime()
  for (let run = 0; run < 2000; run += 1) {
    const owner = decodeOwnerInfo(JSON.stringify(corrupt(JSON.parse(METADATA), random)))
    const holder = { owner, remainingMs: 1, heldMs: 900, retained: false }
    expect(() => [String(owner), describeOverdueHolder(holder)]).not.toThrow()
  }
})

test.each(['toString', String.raw`\u0074oString`])('metadata loses its field %s', (key) => {
  expect(decodeOwnerInfo(`{ "host": { "${key}": 1 } }`).host).toEqual({})
})

test('damaged lines in the log of file: only fail calls', async () => {
  const { random } = new SimulatedTime(SEED).runtime()
  const root = mkdtempSync(join(tmpdir(), 'holdfast-damage-'))
  onTestFinished(() => rmSync(root, { recursive: true }))
  // Copy the log of a holder that has child processes. In each copy, that holder counts as dead.
  const writer = closeAfterTest(connect(`file:${root}/original`, QUIET))
  await writer.acquire('a')
  const records = readFileSync(`${root}/original/log.1`, 'utf8')
    .split('\n')
    .filter(Boolean)
    .map((line) => JSON.parse(line.slice(0, -9)) as unknown[])
  records.push(records[2]!.with(3, [{ op: 'setHasChildren', hasChildren: true }]))
  const fuzz = async (directory: string): Promise<void> => {
    // A torn line fails its checksum and is ignored, so the damaged lines get a valid one.
    const lines = records.map((record) =>
      encodeChecksummed(JSON.stringify(random() < 0.3 ? corrupt(record, random) : record) ?? ''),
    )
    mkdirSync(directory, { mode: 0o700 })
    writeFileSync(`${directory}/log.1`, Buffer.concat(lines))
    await using locks = connect(`file:${directory}`, { ...QUIET, requestTimeoutMs: 100 })
    await expectResultsOrHoldfastErrors(locks, 100)
  }
  for (let round = 0; round < 6 * RUN_MULTIPLIER; round += 1)
    await Promise.all(Array.from({ length: 15 }, (_, index) => fuzz(`${root}/${round}-${index}`)))
})

test('an owner in the log of file: cannot name a file outside the store', async () => {
  const root = mkdtempSync(join(tmpdir(), 'holdfast-damage-'))
  onTestFinished(() => rmSync(root, { recursive: true }))
  writeFileSync(`${root}/victim`, '')
  const locks = closeAfterTest(connect(`file:${root}/store`, QUIET))
  await locks.run('a', () => {})
  const request = { name: 'lock:a', ownerToken: 'x', weight: 1, capacity: 1, ttlMs: 60_000 }
  const line = ['../../victim', 0, 0, [{ op: 'acquire', request }]]
  appendFileSync(`${root}/store/log.1`, encodeChecksummed(JSON.stringify(line)))
  await locks.admin.inspect('a')
  expect(existsSync(`${root}/victim`)).toBe(true)
})

test('a damaged file on a network drive is classified', () => {
  const { random } = new SimulatedTime(SEED).runtime()
  const version = { name: 'a', expiresAt: 1, version: 'v', value: '{}', ancestors: [] }
  for (let run = 0; run < 1000; run += 1) {
    const bytes = corruptBytes(encodeVersionFile(1, version), random)
    expect(() => decodeVersionFile(1, bytes)).not.toThrow()
  }
})

test('damaged bytes from PostgreSQL do not throw in the handler of the socket', () => {
  const { random } = new SimulatedTime(SEED).runtime()
  const bytes = Buffer.from('C\0\0\0\x06a\0E\0\0\0\x0aMa\0C1\0Z\0\0\0\x05I')
  for (let run = 0; run < 1000; run += 1)
    expect(() => new CommitMonitor().handleServerData(corruptBytes(bytes, random))).not.toThrow()
})
