'use strict'

// Loaded into each process of a host (NODE_OPTIONS=--require). It gives the account the home of that host, and the machine its name. The
// default store is in the home of the account, not in $HOME. So another $HOME alone would not be another machine.
const os = require('node:os')
const { syncBuiltinESMExports } = require('node:module')

const { userInfo } = os
os.userInfo = (options) => ({ ...userInfo(options), homedir: process.env.HOME })
os.hostname = () => process.env.HOSTNAME
syncBuiltinESMExports()
