'use strict'

// Blocks `ps` and `sysctl`, as the sandboxes of coding agents do on macOS. Load it with `node
// --require`, after a-mac.cjs.
const processes = require('node:child_process')
const { syncBuiltinESMExports } = require('node:module')

const { spawnSync } = processes
processes.spawnSync = (file, ...more) =>
  file === 'ps' || file === '/usr/sbin/sysctl'
    ? { status: null, stdout: null }
    : spawnSync(file, ...more)
syncBuiltinESMExports()
