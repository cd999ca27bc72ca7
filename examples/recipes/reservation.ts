/**
 * Reservation across two requests. A ticket shop holds a seat for ten minutes while the customer
 * pays, so the lock must outlive the request that acquired it. One request reserves the seat with a
 * detached lease. A later request buys it, on any replica and even after a deploy.
 *
 * Write `isSold` and `sellIfUnsold`, and run `HOLDFAST_URL=redis://my-redis node reservation.ts`.
 * `HOST` and `PORT` set the address.
 *
 * - The response with the token can get lost. The seat then stays reserved for ten minutes, even if
 *   the same customer tries again. To let that customer continue, also save the token in their
 *   session before you respond.
 * - Anyone who has the token can use the reservation, so keep it out of URLs and logs.
 */
import express from 'express'
import { connect } from 'holdfast'

const { HOST = '127.0.0.1', PORT = '3000' } = process.env

const locks = connect(process.env['HOLDFAST_URL'])
const app = express().use(express.json())
app.use((_request, response, next) => {
  // After SIGTERM, end keep-alive connections.
  if (!server.listening) response.set('connection', 'close')
  next()
})

app.post('/seats/:seat/reserve', async ({ params: { seat } }, response) => {
  const lease = await locks.tryAcquire(`seat:${seat}`, { detached: true, ttl: '10m' })
  if (!lease) return response.status(409).send('reserved')
  let isForSale = false
  try {
    isForSale = !(await isSold(seat))
  } finally {
    // After an error or a disconnect, nobody would receive the token.
    if (!isForSale || response.destroyed) await locks.release(`seat:${seat}`, lease.token)
  }
  if (!isForSale) return response.status(409).send('sold')
  return response.json({ token: lease.token, expiresAt: lease.expiresAt })
})

app.post('/seats/:seat/buy', async ({ params: { seat }, body }, response) => {
  const { token, buyer } = (body ?? {}) as { token: string; buyer: string }
  try {
    // Checks the token, and keeps the seat for at least one more minute.
    await locks.renew(`seat:${seat}`, token, '1m')
  } catch (error) {
    const { code } = error as { code?: string }
    if (code === 'LEASE_LOST') return response.status(410).send('the reservation has ended')
    if (code === 'INVALID_ARGUMENT') return response.status(400).send('invalid token')
    throw error
  }
  const isBought = await sellIfUnsold(seat, buyer)
  // The sale is recorded. If the release fails, the lease expires.
  await locks.release(`seat:${seat}`, token).catch(console.error)
  return response.status(isBought ? 201 : 409).send(isBought ? 'bought' : 'sold')
})

const server = app.listen(Number(PORT), HOST)
process.once('SIGTERM', () => {
  // Drain the requests in flight first.
  server.close(() => void locks.close().then(() => process.exit()))
})

// Your code: replace the placeholders below.

async function isSold(_seat: string): Promise<boolean> {
  throw new Error('isSold is not implemented')
}

/**
 * Records the sale, and returns whether it has changed a row. This must be a single atomic write,
 * such as `UPDATE seats SET buyer = $2 WHERE id = $1 AND buyer IS NULL`. The lease alone cannot
 * prevent a double sale: a double click sends the same token twice, and a replica can pause after
 * `renew` until the lease has expired.
 */
async function sellIfUnsold(_seat: string, _buyer: string): Promise<boolean> {
  throw new Error('sellIfUnsold is not implemented')
}
