/**
 * Loaded into a `holdfast` process: kills it with kill -9 at about the time when it starts its
 * command.
 *
 * KILL_SELF is `before`, `after`, or a number of microseconds after the call of `spawn`. With a
 * number, another thread kills the process. So it also dies between fork and exec, or between exec
 * and the message to the watchdog.
 */

import child_process from 'node:child_process'
import { syncBuiltinESMExports } from 'node:module'
import { Worker } from 'node:worker_threads'

const killMoment = process.env.KILL_SELF
const startFlag = new Int32Array(new SharedArrayBuffer(4))
const KILLER_SOURCE = `
  const { workerData: { startFlag, delayUs } } = require('node:worker_threads')
  Atomics.wait(startFlag, 0, 0)
  const until = process.hrtime.bigint() + BigInt(delayUs * 1000)
  while (process.hrtime.bigint() < until);
  process.kill(process.pid, 'SIGKILL')
`
if (killMoment !== 'before' && killMoment !== 'after') {
  new Worker(KILLER_SOURCE, {
    eval: true,
    workerData: { startFlag, delayUs: Number(killMoment) },
  }).unref()
}

const { spawn } = child_process
child_process.spawn = (file, ...rest) => {
  const isCommand = file !== process.execPath
  if (isCommand && killMoment === 'before') process.kill(process.pid, 'SIGKILL')
  if (isCommand && killMoment !== 'after') {
    Atomics.store(startFlag, 0, 1)
    Atomics.notify(startFlag, 0)
  }
  const child = spawn(file, ...rest)
  if (isCommand && killMoment === 'after') process.kill(process.pid, 'SIGKILL')
  return child
}
syncBuiltinESMExports()
