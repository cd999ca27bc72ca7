/** The abort that follows a function's own error, in real processes. */

import { describe, expect, test } from 'vitest'
import { type ExitResult, Host } from '../harness/helpers/host.ts'

/** The stream must still be open at the bad row, so the file is larger than its buffers. */
const ROWS = `${'x'.repeat(500)}\n`.repeat(10_000)

const PRELUDE = `
  import { spawn } from 'node:child_process'
  import { EventEmitter, once } from 'node:events'
  import { createReadStream } from 'node:fs'
  import { createServer } from 'node:http'
  import { createInterface } from 'node:readline'
  import { addAbortSignal, PassThrough, Readable } from 'node:stream'
  import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
  import { connect } from 'holdfast'

  const locks = connect('memory:', { logger: { warn() {}, debug() {} } })
  const fail = () => Promise.reject(new Error('bad row'))
  const report = (error) => console.log(error.message)
  let input
  async function importRows({ signal }) {
    input = createReadStream('rows.csv', { signal })
    for await (const row of createInterface({ input })) await fail()
  }
  // The stream emits its error when the file is closed. A listener would hide the fault.
  async function streamFailed() {
    while (!input.closed) await nextTurn()
    await nextTurn()
  }`

function runProgram(code: string, main = 'program.mjs'): Promise<ExitResult> {
  return new Host('importer')
    .writeFile('rows.csv', ROWS)
    .writeFile('program.mjs', `${PRELUDE}\n${code}\nconsole.log('alive')`)
    .writeFile(
      'thread.mjs',
      `import { Worker } from 'node:worker_threads'\nnew Worker('./program.mjs')`,
    )
    .start([process.execPath, main]).ended
}

const IMPORT = `await locks.run('a', importRows).catch(report); await streamFailed()`
const SURVIVED = { code: 0, stdout: 'bad row\nalive\n', stderr: '' }

describe('the process survives', () => {
  test.for([
    ['run', `await locks.run('a', importRows).catch(report)`],
    ['a multi-lock', `await locks.run(['a', 'b'], importRows).catch(report)`],
    ['a job', `await locks.job('a', { cron: '@daily' }, importRows).run().catch(report)`],
    [
      'a campaign',
      `const candidate = locks.election('a').campaign({
        onStartedLeading: importRows,
        onError(error) { report(error); void candidate.stop() },
      })
      await candidate.done`,
    ],
  ])('a bad row in a readline loop of %s', async ([, code]) => {
    expect(await runProgram(`${code}\nawait streamFailed()`)).toEqual(SURVIVED)
  })

  test('the abort of a child process, which is killed', async () => {
    const code = `
      let exited
      await locks.run('a', ({ signal }) => {
        const child = spawn('sleep', ['600'], { signal })
        exited = new Promise((resolve) => child.on('exit', resolve))
        return fail()
      }).catch(report)
      await exited`
    expect(await runProgram(code)).toEqual(SURVIVED)
  })

  test('the abort of a response body, whose error is the reason itself', async () => {
    const code = `
      const server = createServer((_, response) => response.write('row')).listen(0, '127.0.0.1')
      await once(server, 'listening')
      await locks.run('a', async ({ signal }) => {
        const { body } = await fetch('http://127.0.0.1:' + server.address().port, { signal })
        input = Readable.fromWeb(body)
        return fail()
      }).catch(report)
      await streamFailed()
      server.close().closeAllConnections()`
    expect(await runProgram(code)).toEqual(SURVIVED)
  })

  test.for([
    ['a handler that exits', `process.on('uncaughtException', () => process.exit(7))`],
    ['node:domain', `await import('node:domain')`],
  ])('with %s', async ([, setUp]) => {
    expect(await runProgram(`${setUp}\n${IMPORT}`)).toEqual(SURVIVED)
  })

  test('in a worker thread', async () => {
    expect(await runProgram(IMPORT, 'thread.mjs')).toEqual(SURVIVED)
  })

  test('any number of bad rows, with one listener', async () => {
    const code = `
      for (let count = 0; count < 20; count += 1) { ${IMPORT} }
      for (const event of ['uncaughtExceptionMonitor', 'uncaughtException'])
        console.log(process.listenerCount(event))`
    const stdout = `${'bad row\n'.repeat(20)}1\n0\nalive\n`
    expect(await runProgram(code)).toEqual({ ...SURVIVED, stdout })
  })
})

describe('the process still ends', () => {
  /** Runs `onAbort` after an absorbed abort, and never reaches its own end. */
  const afterAbort = (onAbort: string, setUp = ''): string => `${setUp}
    let signal
    await locks.run('a', (lease) => {
      signal = lease.signal
      return importRows(lease)
    }).catch(report)
    await streamFailed()
    setTimeout(() => { ${onAbort} })
    await sleep(60_000)`

  test.for([
    ['another error', `throw new Error('a bug')`, 'a bug'],
    ['another error event', `new EventEmitter().emit('error', new Error('a bug'))`, 'a bug'],
    [
      'an error event that the abort has only caused',
      `new EventEmitter().emit('error', new Error('a bug', { cause: signal.reason }))`,
      'a bug',
    ],
    ["another signal's abort", `addAbortSignal(AbortSignal.abort(), new PassThrough())`, 'ABORT'],
    ['a rejection with the abort', `void sleep(1, undefined, { signal })`, 'bad row'],
    ['a throw of the reason', `signal.throwIfAborted()`, 'bad row'],
    [
      'a throw of the reason after its error event',
      `setImmediate(() => signal.throwIfAborted()); new EventEmitter().emit('error', signal.reason)`,
      'bad row',
    ],
    ['a throw of null', `throw null`, 'null'],
  ])('at %s', async ([, onAbort, text]) => {
    expect(await runProgram(afterAbort(onAbort!))).toEqual({
      code: 1,
      stdout: 'bad row\n',
      stderr: expect.stringContaining(text!),
    })
  })

  test.for([
    ['node:domain', `await import('node:domain')`, 1],
    ["the application's handler", `process.on('uncaughtException', () => process.exit(7))`, 7],
  ] as const)('at another error, with %s', async ([, setUp, code]) => {
    const result = await runProgram(afterAbort(`throw new Error('a bug')`, setUp))
    expect(result).toMatchObject({ code, stdout: 'bad row\n' })
  })

  test('at an abort that no throw has caused', async () => {
    const code = `
      await locks.run('a', { maxHold: '200ms' }, async ({ signal }) => {
        addAbortSignal(signal, new PassThrough())
        await sleep(60_000)
      })`
    expect(await runProgram(code)).toMatchObject({ code: 1, stdout: '' })
  })
})
