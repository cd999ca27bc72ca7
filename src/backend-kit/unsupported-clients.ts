/** Recognizes clients that look like those of a supported driver, but cannot be used. */

import { BackendError } from '../errors/errors.ts'

export const UPSTASH_ADVICE =
  "holdfast has no built-in support for Upstash's REST API; install ioredis, and use the URL rediss://default:PASSWORD@NAME.upstash.io:6379. For locks over HTTP, copy the example store (docs/custom-store.md#upstash)."

/** The properties that identify each client, and the error message for it. */
const UNSUPPORTED_CLIENTS: readonly (readonly [properties: readonly string[], message: string])[] =
  [
    [
      ['hmget', 'bufferedAmount'],
      'holdfast cannot use Bun.RedisClient; install ioredis, and pass a client of that, or pass the URL to connect()',
    ],
    [
      ['unsafe', 'commitDistributed'],
      'holdfast cannot use Bun.SQL; install pg or mysql2, and pass the URL to connect()',
    ],
    [
      ['defineCommand', 'shaScripts'],
      "ioredis-mock cannot run the scripts of holdfast; in tests, use connect('memory:') or a real Redis server",
    ],
    [['evalsha', 'addTelemetry'], UPSTASH_ADVICE],
  ]

/** @throws BackendError `INVALID_CONFIG` if `client` is known to be unusable. */
export function rejectUnsupportedClient(client: unknown): void {
  for (const [properties, message] of UNSUPPORTED_CLIENTS)
    if (properties.every((name) => Reflect.has(Object(client), name)))
      throw new BackendError('INVALID_CONFIG', message)
}
