// Preloaded by soak.proc.test.ts. Makes each `Locks.run` leak an unref'd timer that retains 80 kB.
const { Locks } = require('../../../dist/index.js')

const { run } = Locks.prototype
Locks.prototype.run = function (...args) {
  const ballast = Array.from({ length: 10_000 }, () => 0.5)
  setTimeout(() => ballast, 3_600_000).unref()
  return run.apply(this, args)
}
