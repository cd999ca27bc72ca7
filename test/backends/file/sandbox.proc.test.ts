/**
 * Some processes may use Unix sockets, and some may not. They share one store, and detect each
 * other's death.
 */

import { spawnSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { describe, expect, onTestFinished, test, type TestContext } from 'vitest'
import type * as fileBackend from '../../../src/backends/file/index.ts'
import { until } from '../../harness/clocks/host-clock.ts'
import { TIMED_OUT } from '../../harness/helpers/busy-errors.ts'
import { PID_NAMESPACE, requireNamespaces } from '../../harness/helpers/namespaces.ts'
import { requireSandbox, type Sandbox } from '../../harness/helpers/sandbox.ts'
import { createTempDirectory, startWorker, type Worker } from '../../harness/helpers/workers.ts'

const BIN = resolve('bin/holdfast.cjs')
const LONG_TTL = { ttl: '10m' } as const
const acquire = (worker: Worker): Promise<number> =>
  worker.evaluate((context) => context.acquire('a'))
const tryAcquire = (worker: Worker): Promise<boolean> =>
  worker.evaluate((context) => context.tryAcquire('a'))
const release = (worker: Worker): Promise<string> =>
  worker.evaluate((context) => context.release('a'))
const isHolder = (worker: Worker): Promise<boolean> =>
  worker.evaluate(({ leases }) => leases.has('a'))

/** Where the holder and the waiter run. */
const PAIRS: [holder: Sandbox | 'outside', waiter: Sandbox | 'outside'][] = [
  ['codex', 'codex'],
  ['claude', 'codex'],
  ['codex', 'outside'],
  ['outside', 'claude'],
]

test.for(PAIRS)(
  '%s holds, %s waits: a release, a pause and a death are told apart',
  async (environments, { skip }) => {
    const prefixes = environments.map((environment) =>
      environment === 'outside' ? [] : requireSandbox(skip, environment),
    )
    const url = `file:${createTempDirectory()}`
    const [holder, waiter] = await Promise.all(
      prefixes.map((commandPrefix) => startWorker(url, LONG_TTL, { commandPrefix })),
    )
    // After one lock each, both know which liveness handle the other uses.
    for (const worker of [holder!, waiter!, holder!]) {
      await acquire(worker)
      expect(await tryAcquire(worker === holder ? waiter! : holder!)).toBe(false)
      await release(worker)
    }
    await acquire(holder!)
    const next = acquire(waiter!)
    await release(holder!)
    await next
    await release(waiter!)

    await acquire(holder!)
    await holder!.pause()
    expect(await tryAcquire(waiter!)).toBe(false)
    void acquire(waiter!)
    await expect(
      waiter!.evaluate((context) =>
        context.locks.acquire('a', { wait: '1500ms' }).then(() => 'held'),
      ),
    ).rejects.toMatchObject(TIMED_OUT)
    await holder!.kill()
    await until(() => isHolder(waiter!), 'the lock of the dead process', 30_000)
  },
)

test('a process outside the sandbox that is killed under its first lock blocks no sandboxed client', async ({
  skip,
}) => {
  const url = `file:${createTempDirectory()}`
  const inside = await startWorker(url, LONG_TTL, { commandPrefix: requireSandbox(skip, 'codex') })
  await acquire(inside)
  await release(inside)
  const outside = await startWorker(url, LONG_TTL)
  await acquire(outside)
  await outside.kill()
  expect(await tryAcquire(inside)).toBe(true)
})

describe.each(['codex', 'claude'] as const)(
  'the first process in the sandbox of %s',
  (environment) => {
    async function start(
      skip: TestContext['skip'],
      outerPrefix: readonly string[] = [],
    ): Promise<{ store: string; holder: Worker; inside: Worker }> {
      const commandPrefix = [...outerPrefix, ...requireSandbox(skip, environment)]
      const store = createTempDirectory()
      const [holder, inside] = await Promise.all([
        startWorker(`file:${store}`, LONG_TTL),
        startWorker(`file:${store}`, LONG_TTL, { commandPrefix }),
      ])
      return { store, holder, inside }
    }
    const hasPipe = (store: string, { pid }: Worker): boolean =>
      readdirSync(join(store, 's')).some((name) =>
        name.endsWith(`${String(pid).padStart(7, '0')}.pipe`),
      )

    test('takes the lock of a holder that died without a pipe', async ({ skip }) => {
      const { store, holder, inside } = await start(skip)
      await acquire(holder)
      expect(hasPipe(store, holder)).toBe(false)
      await holder.kill()
      expect(await tryAcquire(inside)).toBe(true)
    })

    test('waits for a paused holder without a pipe, until it is killed', async ({ skip }) => {
      const { holder, inside } = await start(skip)
      await acquire(holder)
      await holder.pause()
      const granted = inside.evaluate((context) => context.acquire('a', { wait: '30s' }))
      await expect(
        inside.evaluate((context) => context.acquire('a', { wait: '500ms' })),
      ).rejects.toMatchObject(TIMED_OUT)
      expect(await isHolder(inside)).toBe(false)
      await holder.kill()
      await granted
    })

    test('does not mistake a holder in another pid namespace for dead, and detects its later death', async ({
      skip,
    }) => {
      const { store, holder, inside } = await start(skip, requireNamespaces(skip, PID_NAMESPACE))
      await acquire(holder)
      await holder.pause()
      expect(await tryAcquire(inside)).toBe(false)
      holder.resume()
      await until(() => hasPipe(store, holder), 'the pipe of the holder', 15_000)
      await holder.kill()
      expect(await tryAcquire(inside)).toBe(true)
    })

    test.for([
      ['a pipe', true],
      ['a socket, because mkfifo is missing', false],
    ] as const)(
      'waits for a command that has inherited the liveness handle of a dead holder: %s',
      async ([, hasMkfifo], { skip }) => {
        const { store, holder, inside } = await start(skip)
        const child = await holder.evaluate(
          async ({ holdfast, state, importModule }, { directory, module, hasMkfifo }) => {
            const { file } = (await importModule(module)) as typeof fileBackend
            const backend = file({ directory })
            state.set(
              'lease',
              await holdfast.connect(backend as never, { ttl: '10m' }).acquire('a'),
            )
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
        expect(await tryAcquire(inside)).toBe(false)
        kill()
        if (hasMkfifo) await expect.poll(() => tryAcquire(inside)).toBe(true)
      },
    )
  },
)

test.for(['codex', 'claude'] as const)(
  'in the sandbox of %s, holdfast run lets its command work until it ends',
  (environment, { skip }) => {
    const [file, ...args] = [
      ...requireSandbox(skip, environment),
      process.execPath,
      BIN,
      'run',
      '--url',
      `file:${createTempDirectory()}`,
      'x',
    ]
    const result = spawnSync(file, [...args, '--', 'sh', '-c', 'sleep 2; echo done'], {
      encoding: 'utf8',
    })
    expect(result).toMatchObject({ stdout: 'done\n', stderr: '' })
  },
)
