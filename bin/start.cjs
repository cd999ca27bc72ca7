'use strict'

// Separate from holdfast.cjs, because an old Node cannot parse modern syntax such as `const`.
const { existsSync } = require('node:fs')
const { enableCompileCache } = require('node:module')
const { userInfo } = require('node:os')
const { join } = require('node:path')

const main = join(__dirname, '../dist/bin/main.js')
if (existsSync(main)) {
  // Keep the compile cache in the home directory. Node defaults to the temporary directory, where
  // another user could plant code for this process to run.
  const home = getHomeDirectory()
  if (home) enableCompileCache?.(join(home, '.cache', 'holdfast'))
  require(main)
} else {
  const advice = existsSync(join(__dirname, '../src'))
    ? 'run npm run build in its folder'
    : 'install it again without --ignore-scripts, or from the tarball of npm pack'
  process.stderr.write(`holdfast is not built yet: ${advice}.\n`)
  process.exitCode = 70
}

/** Returns the account's home directory, ignoring $HOME, as the default file store does. */
function getHomeDirectory() {
  try {
    return userInfo().homedir
  } catch {
    // Some containers have no account for the user id. The CLI then runs without a cache.
    return undefined
  }
}
