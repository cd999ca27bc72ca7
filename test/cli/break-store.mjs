/**
 * Loaded into a `holdfast` process: as soon as the file $DIR/broken exists, every write to a file
 * fails, as on a broken disk.
 */

import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'

const { writeSync, existsSync } = fs
fs.writeSync = (file, ...rest) => {
  if (file > 2 && existsSync(`${process.env.DIR}/broken`))
    throw Object.assign(new Error('EIO'), { code: 'EIO' })
  return writeSync(file, ...rest)
}
syncBuiltinESMExports()
