/**
 * Loaded into a `holdfast` process: its store appears to be on NFS. Once the file $DIR/up exists,
 * the wall clock of its watchdog jumps by two hours each second, as after repeated suspends.
 */

import childProcess from 'node:child_process'
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'

const NFS = 0x6969
fs.statfsSync = () => ({ type: NFS })

const jump = `{
  const { now } = Date
  const { existsSync } = process.getBuiltinModule('node:fs')
  const isUp = () => existsSync(${JSON.stringify(`${process.env.DIR}/up`)})
  Date.now = () => now() + (isUp() ? 7200000 * Math.floor(process.uptime()) : 0)
}`
const { spawn } = childProcess
childProcess.spawn = (command, args, options) =>
  spawn(command, args[0] === '-e' ? args.with(1, jump + args[1]) : args, options)
syncBuiltinESMExports()
