import { spawn } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'

const PRELUDE = `
  import { memoryBackend } from './src/testing/index.ts'
  import { connect } from './test/harness/connect.ts'
  import { createFaultyBackend } from './test/harness/proxies/faulty-backend.ts'
  process.on('unhandledRejection', (error) => { console.log('UNHANDLED', error); process.exit(99) })
`

/**
 * Runs code in a child process, and returns its exit code and output. Kills a process that hangs.
 */
async function runProgram(code: string): Promise<{ code: number | null; stdout: string }> {
  const args = ['--no-warnings', '--input-type=module', '-e', PRELUDE + code]
  const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] })
  let stdout = ''
  child.stdout.setEncoding('utf8').on('data', (text: string) => (stdout += text))
  const killTimer = setTimeout(() => child.kill('SIGKILL'), 120_000)
  const exitCode = await new Promise<number | null>((resolve) => child.on('close', resolve))
  clearTimeout(killTimer)
  return { code: exitCode, stdout }
}

test('a lease that is held does not keep a finished process alive', async () => {
  const result = await runProgram(`
    const locks = connect('memory:')
    const lease = await locks.acquire('a', { ttl: '30s', maxHold: '1h' })
    lease.signal.addEventListener('abort', () => {})
    await locks.run('b', () => {})
    await locks.semaphore('c', 2).acquire()
    console.log(lease.state)
  `)
  expect(result).toMatchObject({ code: 0, stdout: 'held\n' })
})

test('a process that waits for a dead holder does not exit before its grant', async () => {
  const result = await runProgram(`
    const shared = memoryBackend()
    const MAX_CAPACITY = 2 ** 31 - 1
    const request = { name: 'lock:a', ownerToken: 'dead', weight: MAX_CAPACITY, capacity: MAX_CAPACITY, ttlMs: 800, waiterTtlMs: 800, blocking: true }
    const locks = connect(shared)
    const startedAt = performance.now()
    await shared.execute([{ op: 'acquire', request }])[0]
    const lease = await locks.acquire('a')
    console.log(lease.waited, performance.now() - startedAt > 700)
  `)
  expect(result).toMatchObject({ code: 0, stdout: 'true true\n' })
})

test('a process that faked its timers while it waited ends', async () => {
  const result = await runProgram(`
    import { mock } from 'node:test'
    const locks = connect('memory:')
    const lease = await locks.acquire('a')
    const next = locks.acquire('a')
    mock.timers.enable({ apis: ['setTimeout', 'setInterval'] })
    await lease.release()
    await (await next).release()
    mock.timers.reset()
    console.log('done')
  `)
  expect(result).toMatchObject({ code: 0, stdout: 'done\n' })
})

test('a process that waits for an unresponsive server stays alive until its call fails', async () => {
  const result = await runProgram(`
    const execute = (commands) => commands.map(() => new Promise(() => {}))
    const silent = Object.assign(memoryBackend(), { execute })
    const locks = connect(silent, { requestTimeoutMs: 300 })
    console.log(await locks.acquire('a').catch((error) => error.code))
    console.log(await locks.tryAcquire('a').catch((error) => error.code))
    await locks.close()
    console.log('closed')
  `)
  expect(result).toMatchObject({ code: 0, stdout: 'UNAVAILABLE\nUNAVAILABLE\nclosed\n' })
})

test('failures in the background cause no unhandled rejection', async () => {
  const result = await runProgram(`
    const shared = memoryBackend()
    for (const preset of ['broken', 'lossy', 'silent', 'chaos', 'no-events']) {
      const locks = connect(createFaultyBackend(shared, preset), { requestTimeoutMs: 50, ttl: 300, grace: 20 })
      const quietly = (work) => work.catch(() => {})
      const all = []
      for (let n = 0; n < 20; n += 1) {
        const signal = AbortSignal.timeout(5 * n)
        all.push(
          quietly(locks.run('a', { wait: 100, signal }, () => {})),
          quietly(locks.run('a', { wait: 100 }, () => { throw new Error('broken') })),
          quietly(locks.run(['a', 'b'], { wait: 50 }, () => new Promise(() => {}))),
          quietly(locks.acquire('a', { wait: 100, maxHold: 50 })),
          quietly(locks.job('d', { cron: '* * * * * *' }, () => {}).run()),
          quietly(locks.election('e').acquire({ wait: 20 })),
        )
      }
      setTimeout(() => void locks.close(), 150)
      await Promise.race([Promise.all(all), new Promise((resolve) => setTimeout(resolve, 800))])
      await locks.close()
    }
    await new Promise((resolve) => setTimeout(resolve, 300))
    console.log('quiet')
    process.exit(0)
  `)
  expect(result).toMatchObject({ code: 0, stdout: 'quiet\n' })
})

test('a store that breaks while in use causes no unhandled rejection', async () => {
  const root = mkdtempSync(join(tmpdir(), 'holdfast-'))
  onTestFinished(() => rmSync(root, { recursive: true }))
  const result = await runProgram(`
    import { rmSync, writeFileSync } from 'node:fs'
    const store = ${JSON.stringify(join(root, 'store'))}
    const quietly = (work) => work.catch(() => {})
    const pass = (ms) => new Promise((resolve) => setTimeout(resolve, ms))
    const breaks = [
      () => rmSync(store, { recursive: true }),
      () => writeFileSync(store + '/log.7', 'this is no log'),
      () => (rmSync(store, { recursive: true }), writeFileSync(store, 'a file in its place')),
    ]
    for (const broken of breaks) {
      const [one, other] = [1, 2].map(() => connect('file:' + store, { ttl: 300, waiterTtlMs: 300, requestTimeoutMs: 100, grace: 20 }))
      const held = await one.acquire('a')
      const all = []
      for (let n = 0; n < 10; n += 1) all.push(quietly(other.acquire('a', { wait: 100 * n })), quietly(other.run(['a', 'b'], { wait: 50 }, () => {})))
      const observing = (async () => { for await (const _ of other.election('e').observe()); })()
      all.push(quietly(observing))
      await pass(50)
      broken()
      await pass(700)
      await quietly(held.release())
      await Promise.all([one.close(), other.close()])
      await Promise.all(all)
      rmSync(store, { recursive: true, force: true })
    }
    await pass(300)
    console.log('quiet')
    process.exit(0)
  `)
  expect(result).toMatchObject({ code: 0, stdout: 'quiet\n' })
})
