/** Users copy the client of the production guide, so examples must also work with its options. */

import { compileFunction } from 'node:vm'
import type { ConnectOptions } from '../../../src/index.ts'
import { readSnippet } from '../../../tools/docs/pages.ts'

const ID = 'production-client'

function readProductionOptions(): ConnectOptions {
  const literal = /^export const locks = connect\(url, (\{.*?\})\)$/ms.exec(readSnippet(ID))?.[1]
  if (literal === undefined)
    throw new Error(`the snippet ${ID} no longer calls connect(url, { … })`)
  const { logger: _logger, ...options } = compileFunction(`return ${literal}`, ['logger'])()
  return options
}

/** The options that the guide passes to `connect`, except for its logger. */
export const PRODUCTION_OPTIONS: ConnectOptions = readProductionOptions()
