'use strict'

// Simulates macOS on Linux; load it with `node --require`. The process then uses only features that
// macOS has, as listed in src/backends/shared/platform.ts.
const processes = require('node:child_process')
const { readFileSync } = require('node:fs')
const { syncBuiltinESMExports } = require('node:module')

Object.defineProperty(process, 'platform', { value: 'darwin' })

const { spawn, spawnSync } = processes
// Report the Linux boot id, so that this process can share a store with ordinary Linux processes.
const BOOT = readFileSync('/proc/sys/kernel/random/boot_id', 'utf8')
processes.spawnSync = (file, ...more) =>
  file === '/usr/sbin/sysctl' ? { status: 0, stdout: BOOT } : spawnSync(file, ...more)
// The watchdog of a command must believe that it runs on a Mac, too.
const preloaded = process.execArgv.flatMap((word, at, all) =>
  word === '--require' ? [word, all[at + 1]] : [],
)
processes.spawn = (file, words, options) =>
  spawn(file, options?.argv0 === 'holdfast-watchdog' ? [...preloaded, ...words] : words, options)
syncBuiltinESMExports()
