import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { STRIP_TYPES } from '../../harness/helpers/strip-types.ts'
import type { EffectCounts } from '../fault-effects.ts'
import { addEffects } from '../fault-effects.ts'
import { loadLibrary, SOURCE_DIR } from '../library.ts'
import { MODELS } from '../models.ts'
import { runPlan } from '../run.ts'
import { SIMULATE_ARGS } from '../simulate.ts'
import { FIRST_SIZED_SEED, withSizeScale } from '../size-scale.ts'
import { generateRedisPlan } from './plan.ts'

const library = await loadLibrary(SOURCE_DIR)

test('a seed replays exactly, whichever schedules have used the server before', async () => {
  const run = (seed: number) => runPlan(generateRedisPlan(seed), library, { trace: true })
  const results = []
  for (let seed = 1; seed <= 20; seed += 1) results.push(await run(seed))
  expect(results.some(({ effects }) => effects['redis failover'])).toBe(true)
  for (const result of results.toReversed()) expect(await run(result.plan.seed)).toEqual(result)
})

test('fixed seeds violate no guarantee, and their faults have effects', async () => {
  const counts: EffectCounts = {}
  for (let seed = 1; seed <= 120; seed += 1) {
    const { violations, effects } = await runPlan(generateRedisPlan(seed), library)
    expect(violations, `seed ${seed}`).toEqual([])
    addEffects(counts, effects)
  }
  for (const kind of ['failover', 'lost-lease', 'replica-stall', 'foreign', 'clock', 'reset'])
    expect(counts[`redis ${kind}`], kind).toBeGreaterThan(0)
})

test('a token may decrease if the clock is set back after its lock was forgotten', async () => {
  const { violations, cases } = await runPlan(MODELS.redis.generatePlan(417_218_863), library)
  expect(violations).toEqual([])
  expect(cases['fifo-order skipped forgotten-token']).toBeGreaterThan(0)
})

test('crowds, knobs and batches violate no guarantee', async () => {
  for (let seed = FIRST_SIZED_SEED; seed < FIRST_SIZED_SEED + 40; seed += 1) {
    const { violations } = await runPlan(withSizeScale(generateRedisPlan(seed)), library)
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
    const child = spawn(process.execPath, [...STRIP_TYPES, '--input-type=module', '-e', script], {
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
