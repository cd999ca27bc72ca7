/** A signal to the whole process group reaches a job's subprocess at the same time as holdfast. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { pathToFileURL } from 'node:url'
import { expect, onTestFinished, test } from 'vitest'
import { connect } from '../../src/index.ts'
import { BIN } from '../cli/helpers/holdfast.ts'
import { forTest } from '../helpers/for-test.ts'
import { temporaryDirectory } from '../helpers/workers.ts'

const SCRIPT = 'trap "exit 0" TERM; echo started; read line'
const PROGRAM = `
  import { spawn } from 'node:child_process'
  import { once } from 'node:events'
  import { connect } from '${pathToFileURL('dist/index.js').href}'
  const job = connect({ handleSignals: true }).job('export', { every: '1mo' }, () =>
    once(spawn('sh', ['-c', '${SCRIPT}'], { stdio: 'inherit' }), 'exit'))
  await job.tick()`

test.for([
  ['the library', ['--input-type=module', '-e', PROGRAM]],
  ['the CLI', [BIN, 'run', 'export', '--every', '1mo', '--', 'sh', '-c', SCRIPT]],
] as const)('%s: a subprocess that exits with 0 on SIGTERM is not a success', async ([, args]) => {
  const url = `file:${temporaryDirectory()}`
  const locks = forTest(connect(url))
  for (let round = 0; round < 5; round += 1) {
    const env = { ...process.env, HOLDFAST_URL: url }
    const child = spawn(process.execPath, args, { env, detached: true })
    onTestFinished(() => void child.kill('SIGKILL'))
    await once(child.stdout, 'data')
    process.kill(-child.pid!, 'SIGTERM')
    await once(child, 'exit')
    expect((await locks.inspectJob('export'))?.lastSuccess).toBeUndefined()
  }
})
