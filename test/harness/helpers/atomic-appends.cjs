'use strict'

// Makes appends atomic under Wine, as they are on Windows. Load it with `node --require`. Wine
// seeks to the end and then writes, so about one line in a few thousand overwrites a line of
// another process. This file serializes writes with a lock directory.
const fs = require('node:fs')

const LOCK_DIRECTORY = 'C:\\turn'
/** A write takes microseconds, so a process that holds the lock directory this long was killed. */
const STALE_LOCK_MS = 100
const { writeSync } = fs
const sleepCell = new Int32Array(new SharedArrayBuffer(4))

fs.writeSync = (...args) => {
  for (let waitedMs = 0; !tryLock(); waitedMs += 1) {
    Atomics.wait(sleepCell, 0, 0, 1)
    if (waitedMs % STALE_LOCK_MS === STALE_LOCK_MS - 1) unlock()
  }
  try {
    return writeSync(...args)
  } finally {
    unlock()
  }
}

function tryLock() {
  try {
    fs.mkdirSync(LOCK_DIRECTORY)
    return true
  } catch {
    return false
  }
}

function unlock() {
  try {
    fs.rmdirSync(LOCK_DIRECTORY)
  } catch {
    // Another process has already removed it.
  }
}
