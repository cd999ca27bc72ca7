/** Some processes may use Unix sockets, and some may not. They share one store, and see each other live and die. */
import { spawnSync } from 'node:child_process'
import { resolve } from 'node:path'
import { expect, test } from 'vitest'
import { until } from '../../verify/torture/clock.ts'
import type { Sandbox } from '../kit/sandbox.ts'
import { sandbox } from '../kit/sandbox.ts'
import type { Worker } from '../kit/workers.ts'
import { startWorker, temporaryDirectory } from '../kit/workers.ts'

const BIN = resolve('bin/holdfast.cjs')
const LONG = { ttl: '10m' } as const
const acquires = (worker: Worker): Promise<number> => worker.do((stage) => stage.acquire('a'))
const tries = (worker: Worker): Promise<boolean> => worker.do((stage) => stage.tryAcquire('a'))
const releases = (worker: Worker): Promise<string> => worker.do((stage) => stage.release('a'))
const holds = (worker: Worker): Promise<boolean> => worker.do(({ leases }) => leases.has('a'))

/** Whose turn it is, and who waits. */
const PAIRS: [holder: Sandbox | 'outside', waiter: Sandbox | 'outside'][] = [
  ['codex', 'codex'],
  ['claude', 'codex'],
  ['codex', 'outside'],
  ['outside', 'claude'],
]

const under = (place: Sandbox | 'outside'): readonly string[] => (place === 'outside' ? [] : sandbox(place)!)

test.skipIf(!sandbox('codex') || !sandbox('claude')).each(PAIRS)(
  '%s holds, %s waits: a release, a freeze and a death are told apart',
  async (one, two) => {
    const url = `file:${temporaryDirectory()}`
    const [holder, waiter] = await Promise.all(
      [one, two].map((place) => startWorker(url, LONG, { under: under(place) })),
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
    await holder!.stop()
    expect(await tries(waiter!)).toBe(false)
    void acquires(waiter!)
    await expect(
      waiter!.do((stage) => stage.locks.acquire('a', { wait: '1500ms' }).then(() => 'held')),
    ).rejects.toMatchObject({ code: 'WAIT_TIMEOUT' })
    await holder!.kill()
    await until(() => holds(waiter!), 'the lock of the dead process', 30_000)
  },
)

test.skipIf(!sandbox('codex'))(
  'a process outside that is killed under its first lock keeps nobody in a sandbox waiting',
  async () => {
    const url = `file:${temporaryDirectory()}`
    const inside = await startWorker(url, LONG, { under: under('codex') })
    await acquires(inside)
    await releases(inside)
    const outside = await startWorker(url, LONG)
    await acquires(outside)
    await outside.kill()
    expect(await tries(inside)).toBe(true)
  },
)

test.skipIf(!sandbox('codex')).each(['codex', 'claude'] as const)(
  'in the sandbox of %s, holdfast run lets its command work until it ends',
  (place) => {
    const [file, ...words] = [
      ...under(place),
      process.execPath,
      BIN,
      'run',
      '--url',
      `file:${temporaryDirectory()}`,
      'x',
    ]
    const ran = spawnSync(file, [...words, '--', 'sh', '-c', 'sleep 2; echo done'], { encoding: 'utf8' })
    expect(ran).toMatchObject({ stdout: 'done\n', stderr: '' })
  },
)
