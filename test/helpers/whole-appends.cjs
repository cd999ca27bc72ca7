'use strict'

// Makes Node for Windows append to files as Windows does, when it runs in Wine. Load it with `node --require`. Windows appends in one
// step, and overwrites nothing. Wine first looks for the end of the file, and then writes there, so one line in some thousand overwrites
// the line of another process. Here each write waits for its turn.
const fs = require('node:fs')

const TURN = 'C:\\turn'
/** A write takes microseconds. If a process has the turn for this many milliseconds, it was killed. */
const KILLED_MS = 100
const { writeSync } = fs
const nap = new Int32Array(new SharedArrayBuffer(4))

fs.writeSync = (...args) => {
  for (let waitedMs = 0; !taken(); waitedMs += 1) {
    Atomics.wait(nap, 0, 0, 1)
    if (waitedMs % KILLED_MS === KILLED_MS - 1) giveBack()
  }
  try {
    return writeSync(...args)
  } finally {
    giveBack()
  }
}

function taken() {
  try {
    fs.mkdirSync(TURN)
    return true
  } catch {
    return false
  }
}

function giveBack() {
  try {
    fs.rmdirSync(TURN)
  } catch {
    // Another process has done it.
  }
}
