/** The one lock client of this process. */
import { connect, subscribe } from 'holdfast'
import { instrument } from 'holdfast/otel'
import { logger } from './telemetry.ts'

export const redisUrl = process.env['REDIS_URL'] ?? 'redis://localhost'

// `wait` exceeds the default `ttl`, so a waiter outlasts a crashed or paused holder.
// `maxHold` frees the lock of a handler that hangs.
export const locks = connect(redisUrl, { logger, wait: '20s', maxHold: '1m' })

// With `locks`, the metrics include the status of jobs, which their alert needs.
instrument({ locks })
subscribe('holdfast:lost', (event) => logger.error(event, 'lock lost'))
