import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { addEffects, type EffectCounts } from '../fault-effects.ts'
import { loadLibrary, SOURCE_DIR } from '../library.ts'
import { MODELS } from '../models.ts'
import type { Plan } from '../plan.ts'
import { TASK } from '../recovery.ts'
import { runPlan, runSampled } from '../run.ts'
import { SIMULATE_ARGS } from '../simulate.ts'
import { FIRST_SIZED_SEED, withSizeScale } from '../size-scale.ts'
import { generateRedisPlan } from './plan.ts'

const library = await loadLibrary(SOURCE_DIR)

test('a seed replays exactly, whichever schedules have used the server before', async () => {
  const run = (seed: number) => runSampled(generateRedisPlan(seed), library, true)
  const results = []
  for (let seed = 1; seed <= 20; seed += 1) results.push(await run(seed))
  expect(results.some(({ effects }) => effects['redis failover'])).toBe(true)
  for (const result of results.toReversed()) expect(await run(result.plan.seed)).toEqual(result)
})

test('fixed seeds violate no guarantee, and their faults have effects', async () => {
  const counts: EffectCounts = {}
  for (let seed = 1; seed <= 90; seed += 1) {
    const { violations, effects } = await runSampled(generateRedisPlan(seed), library)
    expect(violations, `seed ${seed}`).toEqual([])
    addEffects(counts, effects)
  }
  const takeovers = ['failover', 'restart', 'lost-lease']
  for (const kind of [...takeovers, 'replica-stall', 'foreign', 'clock', 'reset'])
    expect(counts[`redis ${kind}`], kind).toBeGreaterThan(0)
})

test('a token may decrease if the clock is set back after its lock was forgotten', async () => {
  // About one schedule of this plan in 40 has the right timing.
  const plan = { ...MODELS.redis.generatePlan(417_218_863), seed: 4 }
  const { violations, cases } = await runPlan(plan, library)
  expect(violations).toEqual([])
  expect(cases['fifo-order skipped forgotten-token']).toBeGreaterThan(0)
})

test("a script that forgets a crashed holder's token too early does not excuse itself", async () => {
  const base = generateRedisPlan(1)
  const plan: Plan = {
    ...base,
    faultsUntilMs: 302_000,
    server: { kind: 'redis', drift: 0, replicas: 0, hasPlainKeys: false },
    network: { ...base.network, tailRate: 0, lossRate: 0, duplicateRate: 0 },
    // The simulated server deletes expired keys only when a script runs, as it does for `b`.
    processes: [0, 200_000, 301_000].map((startAtMs, stream) => ({
      ...base.processes[0]!,
      name: `p${stream}`,
      stream,
      startAtMs,
      drift: 0,
      lanes: [[{ ...TASK, name: stream === 1 ? 'b' : 'a', holdMs: 500 }]],
    })),
    faults: [
      { kind: 'crash', process: 'p0', atMs: 400, restartAfterMs: 31_000 },
      { kind: 'clock', atMs: 300_000, byMs: -600_000 },
    ],
  }
  expect((await runPlan(plan, library)).violations).toEqual([])
  const knobs = [{ file: 'backends/redis/queue/queue.lua', name: 'LEASE_RETENTION', value: 0 }]
  const { violations } = await runPlan({ ...plan, knobs }, library)
  expect(violations.map(({ checker }) => checker)).toContain('fencing-token-order')
})

test('crowds, knobs and batches violate no guarantee', async () => {
  for (let seed = FIRST_SIZED_SEED; seed < FIRST_SIZED_SEED + 40; seed += 1) {
    const { violations } = await runSampled(withSizeScale(generateRedisPlan(seed)), library)
    expect(violations, `seed ${seed}`).toEqual([])
  }
})

test.for(['SIGINT', 'SIGKILL'] as const)(
  'the server and its directory are gone after %s to the process group',
  async (signal) => {
    const directory = mkdtempSync(join(tmpdir(), 'hf-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const script = `
      const { getScriptHost } = await import('${new URL('script-host.ts', import.meta.url).href}')
      await getScriptHost()
      console.log('started')
      process.stdin.resume()`
    const child = spawn(process.execPath, ['--input-type=module', '-e', script], {
      env: { ...process.env, TMPDIR: directory },
      detached: true,
    })
    onTestFinished(() => void child.kill())
    await once(child.stdout, 'data')
    const socket = connect(join(directory, ...readdirSync(directory), 'socket'))
    socket.write('PING\r\n')
    await once(socket, 'data')

    process.kill(-child.pid!, signal)
    await once(socket, 'close')
    await expect.poll(() => readdirSync(directory)).toEqual([])
  },
)

test('without a server, a scan says that it skips Redis', () => {
  const args = [...SIMULATE_ARGS, ...'--minutes 0.00001 --first-seed 1 --workers 1'.split(' ')]
  const env = { ...process.env, REDIS_SERVER: 'no-such-server' }
  const { stdout } = spawnSync(process.execPath, args, { env, encoding: 'utf8' })
  expect(stdout).toMatch(/skipping redis: no-such-server is not installed/i)
})
