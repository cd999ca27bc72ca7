'use strict'

// Makes appends atomic under Wine, as they are on Windows. Load it with `node --require`. Wine
// seeks to the end and then writes, so about one line in a few thousand overwrites a line of
// another process. This file serializes writes with a lock directory.
const fs = require('node:fs')

const TURN = 'C:\\turn'
/** A write takes microseconds, so a process that holds the lock directory this long was killed. */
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
    // Another process has already removed it.
  }
}
