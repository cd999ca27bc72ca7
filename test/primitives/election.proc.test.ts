/**
 * Elections on real servers. Long timers are disabled, so only a notification can explain a
 * hand-over or an observed change: no client polls, and no lease expires.
 */

import { existsSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import type { Runtime } from '../../src/testing/index.ts'
import { BACKEND_SERVERS, type BackendServer } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { type CliProcess, CliSandbox, until } from '../harness/helpers/cli.ts'

/** Every polling interval is longer than this. */
const LONGEST_TIMER_MS = 250
const NEVER_MS = 3_600_000

const DISABLE_LONG_TIMERS = `const real = setTimeout
  globalThis.setTimeout = (fn, ms, ...args) => real(fn, ms > ${LONGEST_TIMER_MS} ? ${NEVER_MS} : ms, ...args)`

const PRELUDE = `import { once } from 'node:events'
  import { appendFileSync, existsSync } from 'node:fs'
  import { setTimeout as sleep } from 'node:timers/promises'
  import { connect } from '${pathToFileURL(resolve('dist/index.js')).href}'
  const { DIR, WHO, URL } = process.env
  const log = (what) => appendFileSync(DIR + '/log', WHO + ' ' + what + '\\n')
  async function stopWork() {
    log('stops')
    while (!existsSync(DIR + '/finish-' + WHO)) await sleep(10)
    log('ends')
  }
  async function lead(term) {
    log('leads')
    await once(term.signal, 'abort')
    await stopWork()
  }
`

/** Each leader logs `leads`, on SIGTERM `stops`, and `ends` when the test lets it finish. */
const PROGRAMS = {
  'a signal': `const locks = connect(URL, { ttl: '1h', grace: '1h' })
    const stop = new AbortController()
    process.once('SIGTERM', () => stop.abort())
    await locks.election('a').campaign({ signal: stop.signal, onStartedLeading: lead }).done
    await locks.close()`,
  handleSignals: `const locks = connect(URL, { ttl: '1h', grace: '1h', handleSignals: true })
    await locks.election('a').campaign({ onStartedLeading: lead }).done`,
  stop: `const locks = connect(URL, { ttl: '1h', grace: '1h' })
    const candidate = locks.election('a').campaign({
      onStartedLeading: () => log('leads'),
      onStoppedLeading: stopWork,
    })
    process.once('SIGTERM', () => candidate.stop())
    await candidate.done
    await locks.close()`,
}
const SHELL_LEADER = `trap 'echo "$WHO stops" >> $DIR/log
    while [ ! -e $DIR/finish-$WHO ]; do sleep 0.01; done
    echo "$WHO ends" >> $DIR/log; exit 0' TERM
  echo "$WHO leads" >> $DIR/log; while :; do sleep 0.01; done`

type Variant = keyof typeof PROGRAMS | 'holdfast lead'

function startCandidate(
  sandbox: CliSandbox,
  variant: Variant,
  name: string,
  candidateId: string,
): CliProcess {
  writeFileSync(sandbox.path('timers.cjs'), DISABLE_LONG_TIMERS)
  const options = {
    env: { WHO: candidateId, URL: sandbox.url },
    node: ['-r', sandbox.path('timers.cjs')],
  }
  if (variant === 'holdfast lead') {
    const args = ['lead', name, '--url', sandbox.url, '--ttl', '1h', '--', 'sh', '-c', SHELL_LEADER]
    return sandbox.start(args, options)
  }
  const bin = sandbox.path(`${candidateId}.mjs`)
  writeFileSync(bin, PRELUDE + PROGRAMS[variant].replace("'a'", JSON.stringify(name)))
  return sandbox.start([], { ...options, bin })
}

/**
 * Renews every lease of an etcd server until the test ends. A waiter's lease lasts only 3 s there,
 * and is renewed by the polls that these tests disable. A keep-alive notifies no client.
 */
function keepEtcdLeasesAlive(url: string): void {
  const post = async (method: string, request: object): Promise<unknown> => {
    const endpoint = `http://${new URL(url).host}/v3/lease/${method}`
    return (await fetch(endpoint, { method: 'POST', body: JSON.stringify(request) })).json()
  }
  let isRunning = true
  const loop = (async () => {
    while (isRunning) {
      const { leases = [] } = (await post('leases', {})) as { leases?: object[] }
      await Promise.all(leases.map((lease) => post('keepalive', lease)))
      await sleep(LONGEST_TIMER_MS)
    }
  })()
  onTestFinished(() => {
    isRunning = false
    return loop
  })
}

const NOTIFYING_BACKENDS = new Set(['file', 'redis', 'etcd', 'postgres'])

describe.for(BACKEND_SERVERS.filter(([kind]) => NOTIFYING_BACKENDS.has(kind)))(
  '%s',
  ([kind, start]) => {
    let server: BackendServer
    beforeAll(async () => void (server = await start()))
    afterAll(() => server.end())

    test
      .runIf(kind === 'redis' || kind === 'etcd')
      .for([...(Object.keys(PROGRAMS) as Variant[]), 'holdfast lead' as const])(
      'with %s, a rolling restart hands over on each release, and not before',
      async (variant) => {
        if (kind === 'etcd') keepEtcdLeasesAlive(server.url)
        const sandbox = new CliSandbox(server.url)
        const locks = closeAfterTest(connect(server.url))
        const name = variant.replaceAll(' ', '-')
        const readLog = (): string => (existsSync(sandbox.path('log')) ? sandbox.read('log') : '')
        const waitForLog = (line: string) => until(() => readLog().includes(line), line)
        const readQueue = async (): Promise<unknown[]> => {
          const status = await locks.admin.inspect(name, { kind: 'election' })
          return [...(status?.holders ?? []), ...(status?.waiters ?? [])].map(
            ({ owner }) => owner.pid,
          )
        }
        const addCandidate = async (candidateId: string): Promise<CliProcess> => {
          const candidate = startCandidate(sandbox, variant, name, candidateId)
          await until(
            async () => (await readQueue()).includes(candidate.pid),
            `${candidateId} in the queue`,
          )
          return candidate
        }
        const stopLeader = async (
          leader: CliProcess,
          candidateId: string,
          next: string,
        ): Promise<void> => {
          leader.kill('SIGTERM')
          await waitForLog(`${candidateId} stops`)
          expect((await readQueue())[0]).toBe(leader.pid)
          writeFileSync(sandbox.path(`finish-${candidateId}`), '')
          await waitForLog(`${next} leads`)
          expect((await leader.ended).stderr).not.toMatch(/Error|HoldfastWarning/)
        }

        const [a, b, c] = [
          await addCandidate('a'),
          await addCandidate('b'),
          await addCandidate('c'),
        ]
        await waitForLog('a leads')
        b.kill('SIGTERM')
        await b.ended
        const b2 = await addCandidate('b2')
        await stopLeader(a, 'a', 'c')
        const a2 = await addCandidate('a2')
        await stopLeader(c, 'c', 'b2')
        const c2 = await addCandidate('c2')

        expect(await readQueue()).toEqual([b2.pid, a2.pid, c2.pid])
        expect(readLog()).toBe('a leads\na stops\na ends\nc leads\nc stops\nc ends\nb2 leads\n')
      },
    )

    test('an observer is notified of each leader, and is not queued', async () => {
      const runtime: Runtime = {
        ...realRuntime,
        after: (ms, ...rest) => realRuntime.after(ms > LONGEST_TIMER_MS ? NEVER_MS : ms, ...rest),
      }
      const observer = closeAfterTest(connect(server.url, { runtime }))
      const locks = closeAfterTest(connect(server.url))
      const election = locks.election('observed')
      const first = await election.acquire({ label: 'one' })
      const leaders = observer.election('observed').observe()
      const nextLabel = async (): Promise<unknown> => (await leaders.next()).value?.owner.label
      expect(await nextLabel()).toBe('one')
      expect((await locks.admin.inspect('observed', { kind: 'election' }))?.waiterCount).toBe(0)
      await first.release()
      expect(await nextLabel()).toBeUndefined()
      for (const label of ['two', 'three']) {
        const term = await election.acquire({ label })
        expect(await nextLabel()).toBe(label)
        await term.release()
        expect(await nextLabel()).toBeUndefined()
      }
    })
  },
)
