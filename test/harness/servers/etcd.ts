/** Real etcd clusters for tests. Each member has its own loopback ports and data directory. */

import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { get } from 'node:http'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { EtcdClient } from '../../../src/backends/etcd/grpc/client.ts'
import type { Message } from '../../../src/backends/etcd/grpc/rpc.ts'
import { KeyLayout } from '../../../src/backends/etcd/queue/keys.ts'
import { toOwnerId } from '../../../src/backends/etcd/queue/records.ts'
import type { RequestRef } from '../../../src/contract.ts'
import type { Locks } from '../../../src/index.ts'
import { connect as connectLocks, type TestOptions } from '../connect.ts'
import { killOnExit } from '../processes/kill-on-exit.ts'
import { pauseProcess } from '../processes/pause-process.ts'
import { ETCD, ETCDCTL } from './binaries.ts'
import { freePort } from './free-port.ts'

/**
 * The heartbeat interval and election timeout. The minimum lease TTL is 1.5 times the election
 * timeout, rounded up to seconds.
 */
const [HEARTBEAT_MS, ELECTION_MS] = [50, 500]
const START_TIMEOUT_MS = 20_000
/** A long request timeout, for tests that are not about timeouts and may run on a busy machine. */
export const LONG_TIMEOUT = { requestTimeoutMs: 60_000 } as const

export interface EtcdOptions {
  /**
   * A directory of certificates from `createCertificates`. If set, clients must present a
   * certificate.
   */
  readonly certificates?: string | undefined
  /** More arguments for each member. */
  readonly args?: readonly string[]
}

/** etcd's default timeouts. The shorter ones of the tests cause elections under heavy load. */
export const ETCD_DEFAULTS: EtcdOptions = {
  args: ['--heartbeat-interval=100', '--election-timeout=1000'],
}

export class EtcdMember {
  readonly port: number
  readonly #scheme: string
  readonly #args: readonly string[]
  readonly #directory: string
  #process: ChildProcess | undefined
  #ended = false

  constructor(port: number, scheme: string, args: readonly string[], directory: string) {
    this.port = port
    this.#scheme = scheme
    this.#args = args
    this.#directory = directory
  }

  get endpoint(): string {
    return `${this.#scheme}://127.0.0.1:${this.port}`
  }

  /**
   * Starts the member, or restarts it with its data.
   *
   * @param args - Arguments to add to the original ones.
   */
  launch(...args: string[]): void {
    if (this.#ended) return
    const member = spawn(ETCD, [...this.#args, ...args], { stdio: 'ignore' })
    killOnExit(member)
    this.#process = member
  }

  /** Kills the member, and starts it again with an empty data directory. */
  async relaunchWithoutData(): Promise<void> {
    await this.kill()
    rmSync(this.#directory, { recursive: true, force: true })
    this.launch()
  }

  /** Pauses the process. Its connections stay open. */
  freeze(): void {
    pauseProcess(this.#process)
  }

  thaw(): void {
    this.#process?.kill('SIGCONT')
  }

  async kill(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    const member = this.#process
    if (!member || this.hasExited) return
    const exited = once(member, 'exit')
    member.kill(signal)
    await exited
  }

  /** Whether the process was killed or failed to start. */
  get hasExited(): boolean {
    const member = this.#process
    return member !== undefined && (member.exitCode !== null || member.signalCode !== null)
  }

  /** Whether the member's cluster has a leader. With TLS: whether it accepts connections. */
  isHealthy(): Promise<boolean> {
    return this.#scheme === 'http' ? this.#checkHealthEndpoint() : this.#isListening()
  }

  #checkHealthEndpoint(): Promise<boolean> {
    return new Promise((resolve) => {
      const request = get(`${this.endpoint}/health`, { timeout: 1000 }, (response) => {
        response.resume()
        resolve(response.statusCode === 200)
      })
      request.on('error', () => resolve(false))
      request.on('timeout', () => request.destroy())
    })
  }

  #isListening(): Promise<boolean> {
    return new Promise((resolve) => {
      const socket = connect(this.port, '127.0.0.1', () => {
        socket.destroy()
        resolve(true)
      })
      socket.on('error', () => resolve(false))
    })
  }

  async end(): Promise<void> {
    this.#ended = true
    await this.kill()
    rmSync(this.#directory, { recursive: true, force: true })
  }
}

/** Connects with a long request timeout, so that a slow member does not fail the test. */
export function connectWithLongTimeout(url: string, more: TestOptions = {}): Locks {
  return connectLocks(url, { ...LONG_TIMEOUT, ...more })
}

/** Reads the key and value of a request that is queued under the default prefixes. */
export async function readRequestKeyValue(
  client: EtcdClient,
  { name, ownerToken }: RequestRef,
): Promise<Message<'KeyValue'>> {
  const { kvs } = await client.call('Range', new KeyLayout().getQueueRange(name))
  const kv = kvs.find(({ value }) => value.includes(toOwnerId(ownerToken)))
  if (!kv) throw new Error(`the request is not in the queue of ${name}`)
  return kv
}

function getTlsArgs(certificates: string | undefined): string[] {
  if (certificates === undefined) return []
  const file = (name: string): string => join(certificates, name)
  const own = ['--cert-file', file('server.crt'), '--key-file', file('server.key')]
  return [...own, '--client-cert-auth', '--trusted-ca-file', file('ca.crt')]
}

/** A running `etcd grpc-proxy`. */
export interface GrpcProxy {
  /** The `etcd://` URL of the proxy. */
  readonly url: string
  readonly port: number
  end(): Promise<void>
}

/**
 * Starts `etcd grpc-proxy` in front of a cluster, and resolves when it answers requests. Enable
 * authentication only afterwards, because the proxy's health check has no credentials.
 *
 * @param flags - Additional arguments, such as `--namespace=app/`.
 */
export async function startGrpcProxy(
  etcd: Etcd,
  flags: readonly string[] = [],
): Promise<GrpcProxy> {
  const port = await freePort()
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-proxy-'))
  const address = `127.0.0.1:${port}`
  const addresses = [`--listen-addr=${address}`, `--advertise-client-url=${address}`]
  const args = [
    'grpc-proxy',
    'start',
    `--endpoints=${etcd.endpoints.join()}`,
    `--data-dir=${directory}`,
  ]
  const proxy = new EtcdMember(port, 'http', [...args, ...addresses, ...flags], directory)
  proxy.launch()
  try {
    await etcd.waitUntilHealthy([proxy])
  } catch (error) {
    await proxy.end()
    throw error
  }
  return { url: `etcd://${address}`, port, end: () => proxy.end() }
}

/** An etcd cluster of one member or three. */
export class Etcd {
  readonly members: readonly EtcdMember[]

  private constructor(members: readonly EtcdMember[]) {
    this.members = members
  }

  static async start(count: 1 | 3 = 1, options: EtcdOptions = {}): Promise<Etcd> {
    const etcd = await Etcd.#launch(count, options)
    try {
      await etcd.waitUntilHealthy()
      return etcd
    } catch (error) {
      await etcd.end()
      throw error
    }
  }

  static async #launch(count: 1 | 3, options: EtcdOptions): Promise<Etcd> {
    const { certificates, args: more = [] } = options
    const nodes = await Promise.all(
      Array.from({ length: count }, async (_, index) => ({
        name: `m${index + 1}`,
        port: await freePort(),
        peer: `http://127.0.0.1:${await freePort()}`,
        directory: mkdtempSync(join(tmpdir(), 'holdfast-etcd-')),
      })),
    )
    const cluster = nodes.map(({ name, peer }) => `${name}=${peer}`).join(',')
    const members = nodes.map(({ name, port, peer, directory }) => {
      const scheme = certificates === undefined ? 'http' : 'https'
      const own = `${scheme}://127.0.0.1:${port}`
      const urls = [
        '--listen-client-urls',
        own,
        '--advertise-client-urls',
        own,
        '--listen-peer-urls',
        peer,
      ]
      const all = ['--initial-advertise-peer-urls', peer, '--initial-cluster', cluster]
      const times = [
        '--heartbeat-interval',
        String(HEARTBEAT_MS),
        '--election-timeout',
        String(ELECTION_MS),
      ]
      // No test simulates power loss, and fsync on a busy disk could stall for longer than a TTL.
      const quick = ['--unsafe-no-fsync']
      const args = [
        '--name',
        name,
        '--data-dir',
        directory,
        ...urls,
        ...all,
        ...times,
        ...quick,
        ...getTlsArgs(certificates),
      ]
      return new EtcdMember(port, scheme, [...args, ...more], directory)
    })
    const etcd = new Etcd(members)
    for (const member of members) member.launch()
    return etcd
  }

  get endpoints(): string[] {
    return this.members.map(({ endpoint }) => endpoint)
  }

  /**
   * Runs `etcdctl` against this cluster.
   *
   * @param input - Standard input, for a password prompt.
   * @returns The trimmed standard output.
   */
  async etcdctl(args: readonly string[], input?: string): Promise<string> {
    const env = { ...process.env, ETCDCTL_API: '3', ETCDCTL_ENDPOINTS: this.endpoints.join() }
    const running = promisify(execFile)(
      ETCDCTL,
      ['--command-timeout=60s', '--dial-timeout=60s', ...args],
      { env },
    )
    if (input !== undefined) running.child.stdin!.end(input)
    return (await running).stdout.trim()
  }

  /** Starts a non-voting member. The caller ends it. */
  async addLearner(): Promise<EtcdMember> {
    const port = await freePort()
    const [own, peer] = [`http://127.0.0.1:${port}`, `http://127.0.0.1:${await freePort()}`]
    const added = await this.etcdctl(['member', 'add', 'learner', '--learner', '--peer-urls', peer])
    const cluster = /ETCD_INITIAL_CLUSTER="(.*)"/.exec(added)![1]!
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-etcd-'))
    const flags = [
      ...['--name', 'learner', '--data-dir', directory, '--unsafe-no-fsync'],
      ...['--listen-client-urls', own, '--advertise-client-urls', own],
      ...['--listen-peer-urls', peer, '--initial-advertise-peer-urls', peer],
      ...['--initial-cluster', cluster, '--initial-cluster-state', 'existing'],
    ]
    const learner = new EtcdMember(port, 'http', flags, directory)
    learner.launch()
    // A learner does not pass the health check, but reports its status once it serves clients.
    await promisify(execFile)(ETCDCTL, [
      '--endpoints',
      own,
      '--command-timeout=60s',
      '--dial-timeout=60s',
      'endpoint',
      'status',
    ])
    return learner
  }

  /** Resolves when all `members` are healthy. */
  async waitUntilHealthy(members: readonly EtcdMember[] = this.members): Promise<void> {
    for (
      const end = performance.now() + START_TIMEOUT_MS;
      performance.now() < end;
      await sleep(50)
    ) {
      if (members.some(({ hasExited }) => hasExited)) break
      const healthy = await Promise.all(members.map((member) => member.isHealthy()))
      if (healthy.every(Boolean)) return
    }
    throw new Error('etcd has not started')
  }

  async end(): Promise<void> {
    await Promise.all(this.members.map((member) => member.end()))
  }
}
