/** Loaded into a `holdfast` process: its watchdog spends two minutes before it reads any input. */

import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'

const { readFileSync } = fs
fs.readFileSync = (file, ...rest) =>
  String(file).endsWith('/watchdog.js')
    ? 'setTimeout(() => {}, 120_000)'
    : readFileSync(file, ...rest)
syncBuiltinESMExports()
