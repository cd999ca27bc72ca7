'use strict'

// Makes a process on Linux believe that it runs on a Mac. Load it with `node --require`. The process then finds nothing that a Mac lacks;
// src/backends/shared/platform.ts says what that is.
const processes = require('node:child_process')
const { readFileSync } = require('node:fs')
const { syncBuiltinESMExports } = require('node:module')

Object.defineProperty(process, 'platform', { value: 'darwin' })

const { spawn, spawnSync } = processes
// The boot id of Linux. With it, this process can share a store with processes that know this machine as Linux.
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
