/**
 * For several machines that share a Redis server: a migration on deploy. Every replica runs this.
 * One migrates, and the others wait until the schema is ready.
 *
 * A replica checks the schema again once it has the lock, because another one may have migrated
 * while it was waiting.
 */
import { connect } from 'holdfast'
import { Redis } from 'ioredis'

// This client stands in for your database. The locks use it, too.
const database = new Redis(process.env['HOLDFAST_URL'] ?? 'redis://localhost')
const locks = connect(database)

// A migration may take long, and must not lose its lock halfway.
await locks.run('migrate', { wait: '10m', maxHold: Infinity, label: 'deploy' }, async (lease) => {
  if ((await database.get('schema-version')) === '2') return console.log('the schema is up to date')
  console.log('migrating')
  lease.assertHeld()
  await database.set('schema-version', '2')
})

await locks.close()
database.disconnect()
