/** Loaded into a `holdfast` process: its watchdog's source is missing, as during a deploy. */

import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'

const { readFileSync } = fs
fs.readFileSync = (file, ...rest) =>
  readFileSync(String(file).endsWith('/watchdog.js') ? '/no/such/file' : file, ...rest)
syncBuiltinESMExports()
