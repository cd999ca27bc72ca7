/** Some processes may use Unix sockets, and some may not. They share one store, and see each other live and die. */
import { spawnSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { describe, expect, onTestFinished, test } from 'vitest'
import type * as fileBackend from '../../../src/backends/file/index.ts'
import { until } from '../../../harness/clocks/host-clock.ts'
import type { Sandbox } from '../../helpers/sandbox.ts'
import { getSandboxPrefix } from '../../helpers/sandbox.ts'
import type { Worker } from '../../helpers/workers.ts'
import { startWorker, createTempDirectory } from '../../helpers/workers.ts'

const BIN = resolve('bin/holdfast.cjs')
const LONG = { ttl: '10m' } as const
const acquires = (worker: Worker): Promise<number> => worker.evaluate((stage) => stage.acquire('a'))
const tries = (worker: Worker): Promise<boolean> =>
  worker.evaluate((stage) => stage.tryAcquire('a'))
const releases = (worker: Worker): Promise<string> => worker.evaluate((stage) => stage.release('a'))
const holds = (worker: Worker): Promise<boolean> => worker.evaluate(({ leases }) => leases.has('a'))

/** Whose turn it is, and who waits. */
const PAIRS: [holder: Sandbox | 'outside', waiter: Sandbox | 'outside'][] = [
  ['codex', 'codex'],
  ['claude', 'codex'],
  ['codex', 'outside'],
  ['outside', 'claude'],
]

const under = (place: Sandbox | 'outside'): readonly string[] =>
  place === 'outside' ? [] : getSandboxPrefix(place)!

test.skipIf(!getSandboxPrefix('codex') || !getSandboxPrefix('claude')).each(PAIRS)(
  '%s holds, %s waits: a release, a freeze and a death are told apart',
  async (one, two) => {
    const url = `file:${createTempDirectory()}`
    const [holder, waiter] = await Promise.all(
      [one, two].map((place) => startWorker(url, LONG, { commandPrefix: under(place) })),
    )
    // Each has taken part once, so each knows how the other one shows that it lives.
    for (const each of [holder!, waiter!, holder!]) {
      await acquires(each)
      expect(await tries(each === holder ? waiter! : holder!)).toBe(false)
      await releases(each)
    }
    await acquires(holder!)
    const next = acquires(waiter!)
    await releases(holder!)
    await next
    await releases(waiter!)

    await acquires(holder!)
    await holder!.pause()
    expect(await tries(waiter!)).toBe(false)
    void acquires(waiter!)
    await expect(
      waiter!.evaluate((stage) => stage.locks.acquire('a', { wait: '1500ms' }).then(() => 'held')),
    ).rejects.toMatchObject({ code: 'WAIT_TIMEOUT' })
    await holder!.kill()
    await until(() => holds(waiter!), 'the lock of the dead process', 30_000)
  },
)

test.skipIf(!getSandboxPrefix('codex'))(
  'a process outside that is killed under its first lock keeps nobody in a sandbox waiting',
  async () => {
    const url = `file:${createTempDirectory()}`
    const inside = await startWorker(url, LONG, { commandPrefix: under('codex') })
    await acquires(inside)
    await releases(inside)
    const outside = await startWorker(url, LONG)
    await acquires(outside)
    await outside.kill()
    expect(await tries(inside)).toBe(true)
  },
)

describe
  .skipIf(!getSandboxPrefix('codex') || !getSandboxPrefix('claude'))
  .each(['codex', 'claude'] as const)('the first process in the sandbox of %s', (place) => {
  const PID_NAMESPACE = ['unshare', '--pid', '--fork', '--kill-child', '--mount-proc']

  async function start(
    more: readonly string[] = [],
  ): Promise<{ store: string; holder: Worker; inside: Worker }> {
    const store = createTempDirectory()
    const [holder, inside] = await Promise.all([
      startWorker(`file:${store}`, LONG),
      startWorker(`file:${store}`, LONG, { commandPrefix: [...more, ...under(place)] }),
    ])
    return { store, holder, inside }
  }
  const hasPipe = (store: string, { pid }: Worker): boolean =>
    readdirSync(join(store, 's')).some((name) =>
      name.endsWith(`${String(pid).padStart(7, '0')}.pipe`),
    )

  test('takes the lock of a holder that died without a pipe', async () => {
    const { store, holder, inside } = await start()
    await acquires(holder)
    expect(hasPipe(store, holder)).toBe(false)
    await holder.kill()
    expect(await tries(inside)).toBe(true)
  })

  test('waits for a frozen holder without a pipe, until it is killed', async () => {
    const { holder, inside } = await start()
    await acquires(holder)
    await holder.pause()
    const granted = inside.evaluate((stage) => stage.acquire('a', { wait: '30s' }))
    await expect(
      inside.evaluate((stage) => stage.acquire('a', { wait: '500ms' })),
    ).rejects.toMatchObject({
      code: 'WAIT_TIMEOUT',
    })
    expect(await holds(inside)).toBe(false)
    await holder.kill()
    await granted
  })

  test('does not take a holder in another pid namespace for dead, and sees its later death', async () => {
    const { store, holder, inside } = await start(PID_NAMESPACE)
    await acquires(holder)
    await holder.pause()
    expect(await tries(inside)).toBe(false)
    holder.resume()
    await until(() => hasPipe(store, holder), 'the pipe of the holder', 15_000)
    await holder.kill()
    expect(await tries(inside)).toBe(true)
  })

  test.each([
    ['a pipe', true],
    ['a socket, because mkfifo is missing', false],
  ])(
    'waits for a command that has inherited the liveness handle of a dead holder: %s',
    async (_, hasMkfifo) => {
      const { store, holder, inside } = await start()
      const child = await holder.evaluate(
        async ({ holdfast, state, importModule }, { directory, module, hasMkfifo }) => {
          const { file } = (await importModule(module)) as typeof fileBackend
          const backend = file({ directory })
          state.set('lease', await holdfast.connect(backend, { ttl: '10m' }).acquire('a'))
          if (!hasMkfifo) process.env['PATH'] = '/missing'
          const { spawn } = process.getBuiltinModule('node:child_process')
          return spawn('/bin/sleep', ['600'], {
            stdio: ['ignore', 'ignore', 'ignore', Number(backend.openLivenessHandle())],
          }).pid!
        },
        { directory: store, module: pathToFileURL('src/backends/file/index.ts').href, hasMkfifo },
      )
      const kill = (): void => void spawnSync('kill', ['-9', String(child)])
      onTestFinished(kill)
      await holder.kill()
      expect(await tries(inside)).toBe(false)
      kill()
      if (hasMkfifo) await expect.poll(() => tries(inside)).toBe(true)
    },
  )
})

test.skipIf(!getSandboxPrefix('codex')).each(['codex', 'claude'] as const)(
  'in the sandbox of %s, holdfast run lets its command work until it ends',
  (place) => {
    const [file, ...words] = [
      ...under(place),
      process.execPath,
      BIN,
      'run',
      '--url',
      `file:${createTempDirectory()}`,
      'x',
    ]
    const ran = spawnSync(file, [...words, '--', 'sh', '-c', 'sleep 2; echo done'], {
      encoding: 'utf8',
    })
    expect(ran).toMatchObject({ stdout: 'done\n', stderr: '' })
  },
)
