/**
 * Runs on one machine, in one process: a web server rejects a stale holder's reads and writes. The
 * client sends the fencing token of its lease in a header, and the handler checks it in the
 * transaction that reads or writes the data. So you can run as many of these servers as you like.
 */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { DatabaseSync } from 'node:sqlite'
import { connect, type Lease } from 'holdfast'
import { sqlGuard } from 'holdfast/fencing'

// The server.
const database = new DatabaseSync(':memory:')
const guard = sqlGuard('sqlite')
database.exec(
  `${guard.schema}; CREATE TABLE account (balance INTEGER); INSERT INTO account VALUES (100)`,
)

const server = createServer((request, response) => {
  const fencingToken = request.headers['fencing-token']
  if (typeof fencingToken !== 'string' || !/^\d+$/.test(fencingToken)) {
    response.writeHead(428).end('Send the fencing token of your lease.')
    return
  }
  let body = ''
  request.on('data', (text) => (body += String(text)))
  request.on('end', () => {
    database.exec('BEGIN IMMEDIATE')
    try {
      // The lock's prefix and name belong to the resource. The client must not choose them.
      guard.check({ prefix: 'bank:', name: 'account:7', fencingToken }, (sql, params) =>
        database.prepare(sql).all(...params),
      )
      if (request.method === 'PUT')
        database.prepare('UPDATE account SET balance = ?').run(Number(body))
      const balance = database.prepare('SELECT balance FROM account').get()?.['balance']
      database.exec('COMMIT')
      response.end(String(balance))
    } catch (error) {
      database.exec('ROLLBACK')
      response
        .writeHead((error as { code?: string }).code === 'STALE_FENCING_TOKEN' ? 412 : 500)
        .end()
    }
  })
})
await new Promise<void>((done) => server.listen(0, '127.0.0.1', done))
const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`

// Its clients.
async function send(lease: Lease, init: RequestInit = {}): Promise<number> {
  const response = await fetch(url, {
    ...init,
    headers: { 'fencing-token': String(lease.fencingToken) },
  })
  if (response.status === 412) throw new Error('refused')
  return Number(await response.text())
}
const write = (lease: Lease, value: number): Promise<number> =>
  send(lease, { method: 'PUT', body: String(value) })

const locks = connect(process.env['HOLDFAST_URL'] ?? 'file:', { prefix: 'bank:' })
const first = await locks.acquire('account:7')
const stale = await send(first)
console.log(`the first holder reads ${stale}`)

// The first holder is paused or partitioned for longer than its TTL. Its lease expires, and another
// client gets the lock. holdfast warns of the loss with HOLDFAST_LEASE_LOST.
await locks.admin.forceRelease('account:7', first.fencingToken)
await locks.run('account:7', async (lease) => {
  await write(lease, (await send(lease)) - 30)
  console.log(`the second holder leaves ${await send(lease)}`)
})

// The first holder resumes.
await write(first, stale - 50).catch(() => console.log('the late write is refused'))
await send(first).catch(() => console.log('the late read is refused'))

// A request without a fencing token is rejected, too.
console.log(`without a fencing token: ${(await fetch(url)).status}`)

await locks.close()
server.close()
server.closeAllConnections()
