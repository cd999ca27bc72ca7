/**
 * Load shedding. In a flash sale, requests for one item arrive faster than its lock can serve them.
 * The queue grows until every customer waits for seconds, and most of them then get a timeout. With
 * `maxWaiters`, each replica keeps a short queue for each item, and refuses the other requests at
 * once, which costs the lock server nothing. Customers who buy other items are not affected.
 *
 * Write `sellOne`, and run `HOLDFAST_URL=redis://my-redis node load-shedding.ts`. `HOST` and `PORT`
 * set the address.
 *
 * Choosing the queue length:
 * - An admitted request waits for up to about replicas × `maxWaiters` others. With two replicas and
 *   25 ms for each sale, a limit of 8 means 400 ms. Keep that time well below `wait`, and check it
 *   again when you add replicas.
 * - The metric `holdfast.lock.wait_time` counts refused calls with the outcome `shed`. If you also
 *   see many with the outcome `timeout`, the queue is too long or a holder is stuck.
 *
 * Limits:
 * - The limit applies to each lock name, so it does not help if the load is spread over thousands
 *   of items. To cap the total, set `maxWaiters` on the calls of one semaphore.
 * - A short `wait` does not outlast a crashed holder. Requests for that item get 429 until the
 *   lease expires, which takes up to 15 seconds.
 * - Clients should add jitter to the delay after a 429, or they all come back at the same moment.
 * - A 500 can follow a completed sale, so clients that retry it need an idempotency key.
 */
import express from 'express'
import { connect, httpStatus, type Lease } from 'holdfast'

const { HOST = '127.0.0.1', PORT = '3000' } = process.env

const locks = connect(process.env['HOLDFAST_URL'], { maxHold: '1m' })
const limits = { maxWaiters: 8, wait: '2s' } as const
const app = express()
app.use((_request, response, next) => {
  // After SIGTERM, end keep-alive connections.
  if (!server.listening) response.set('connection', 'close')
  next()
})

app.post('/items/:item/buy', async ({ params: { item } }, response) => {
  let hasStarted = false
  try {
    // `tryRun` resolves to `undefined` if the queue is full, or if `wait` has elapsed.
    const order = await locks.tryRun(`stock:${item}`, limits, (lease) => {
      hasStarted = true
      return sellOne(item, lease)
    })
    if (order) response.status(201).json(order.value)
    else response.status(429).set('retry-after', '1').send('busy')
  } catch (error) {
    // An error from within `sellOne` must not invite a second sale.
    console.error(error)
    response.status(hasStarted ? 500 : httpStatus(error)).send('failed')
  }
})

const server = app.listen(Number(PORT), HOST)
process.once('SIGTERM', () => {
  // Drain the requests in flight first.
  server.close(() => void locks.close().then(() => process.exit()))
})

// Your code: replace the placeholders below.

/**
 * Sells one item, and returns the order. Pass `lease` to a guard of `holdfast/fencing`, so that a
 * paused replica cannot overwrite the stock.
 */
async function sellOne(_item: string, _lease: Lease): Promise<object> {
  throw new Error('sellOne is not implemented')
}
