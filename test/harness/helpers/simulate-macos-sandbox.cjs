'use strict'

// Blocks `ps` and `sysctl`, as the sandboxes of coding agents do on macOS. Load it with `node
// --require`, after simulate-macos.cjs.
const childProcess = require('node:child_process')
const { syncBuiltinESMExports } = require('node:module')

const { spawnSync } = childProcess
childProcess.spawnSync = (file, ...rest) =>
  file === 'ps' || file === '/usr/sbin/sysctl'
    ? { status: null, stdout: null }
    : spawnSync(file, ...rest)
syncBuiltinESMExports()
