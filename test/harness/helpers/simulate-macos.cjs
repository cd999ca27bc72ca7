'use strict'

// Simulates macOS on Linux; load it with `node --require`. The process then uses only features that
// macOS has, as listed in src/runtime/platform.ts.
const childProcess = require('node:child_process')
const { readFileSync } = require('node:fs')
const { syncBuiltinESMExports } = require('node:module')

Object.defineProperty(process, 'platform', { value: 'darwin' })

const { spawn, spawnSync } = childProcess
// Report the Linux boot id, so that this process can share a store with ordinary Linux processes.
const BOOT_ID = readFileSync('/proc/sys/kernel/random/boot_id', 'utf8')
childProcess.spawnSync = (file, ...rest) =>
  file === '/usr/sbin/sysctl' ? { status: 0, stdout: BOOT_ID } : spawnSync(file, ...rest)
// The watchdog of a command must believe that it runs on a Mac, too.
const preloadArgs = process.execArgv.flatMap((arg, index, execArgs) =>
  arg === '--require' ? [arg, execArgs[index + 1]] : [],
)
childProcess.spawn = (file, args, options) =>
  spawn(file, options?.argv0 === 'holdfast-watchdog' ? [...preloadArgs, ...args] : args, options)
syncBuiltinESMExports()
