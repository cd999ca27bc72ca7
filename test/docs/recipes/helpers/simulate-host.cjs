'use strict'

// Preloaded into every process of a simulated host (NODE_OPTIONS=--require). Overrides the host
// name and the account's home directory. Setting $HOME is not enough, because the default store
// ignores it.
const os = require('node:os')
const { syncBuiltinESMExports } = require('node:module')

const { userInfo } = os
os.userInfo = (options) => ({ ...userInfo(options), homedir: process.env.HOME })
os.hostname = () => process.env.HOSTNAME
syncBuiltinESMExports()
