/**
 * One request at a time per user. If two requests read a user's points at the same time, and each
 * writes back a new total, one update is lost. With a lock for each user, that user's requests run
 * one after another across all your servers, and other users don't have to wait.
 *
 * Run `REDIS_URL=redis://my-redis node one-request-per-user.ts`, and add a point with
 * `curl -H 'x-user: ada' http://127.0.0.1:3000`. `HOST` and `PORT` set the address.
 *
 * - The guard protects the points from a replica that was paused until its lease expired. If
 *   another request has accessed the points in the meantime, the late write fails. The guard keeps
 *   a key for each user forever, unless you set its `tokenTtl`.
 * - A write can succeed even though its reply never arrives, so clients that retry need an
 *   idempotency key.
 * - To reject a concurrent request instead of queuing it, use `wait: 0`.
 */
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import { connect, httpStatus, LeaseLostError } from 'holdfast'
import { redisGuard } from 'holdfast/fencing'
import { Redis } from 'ioredis'

const { HOST = '127.0.0.1', PORT = '3000', REDIS_URL } = process.env
if (!REDIS_URL) throw new Error('set REDIS_URL to the server of your data')

const redis = new Redis(REDIS_URL) // or your existing client
// `wait` is longer than a lease, so a request outlasts a replica that crashed with the lock.
const locks = connect(redis, { wait: '20s', maxHold: '1m' })
const guard = redisGuard(redis)

async function addPoint(request: IncomingMessage, response: ServerResponse): Promise<void> {
  // After SIGTERM, end keep-alive connections.
  if (!server.listening) response.setHeader('connection', 'close')
  // Any client can send this header. In your service, take the user from the session.
  const user = String(request.headers['x-user'])
  try {
    const points = await locks.run(`user:${user}`, async (lease) => {
      const next = Number(await guard.get(lease, `points:${user}`)) + 1
      await guard.set(lease, `points:${user}`, next)
      return next
    })
    response.end(String(points))
  } catch (error) {
    // Unlike postgresGuard, redisGuard does not tell `run` of its write.
    if (error instanceof LeaseLostError && error.hasResult) {
      response.end(String(error.result))
      return
    }
    console.error(error)
    response.writeHead(httpStatus(error)).end('failed')
  }
}

const server = createServer((request, response) => void addPoint(request, response))
server.listen(Number(PORT), HOST)

process.once('SIGTERM', () => {
  // Drain the requests in flight first.
  server.close(() => void locks.close().then(() => redis.disconnect()))
})
