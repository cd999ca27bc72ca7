/** `doctor` names where the locks are. etcd, Redis and Kubernetes check that in their own tests. */

import { mkdtempSync, realpathSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { MongoClient } from 'mongodb'
import { createPool } from 'mysql2'
import pg from 'pg'
import postgres from 'postgres'
import { expect, onTestFinished, test } from 'vitest'
import { NetworkFsStore } from '../../src/backends/file/network-fs/store.ts'
import type { Diagnostic } from '../../src/contract.ts'
import type { Locks } from '../../src/index.ts'
import { connect } from '../harness/connect.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { CliProcess } from '../harness/helpers/cli.ts'
import { DatabaseServer, MARIADB, POSTGRES, SINGLE_MONGODB } from '../harness/servers/database.ts'
import { startMariadb } from '../harness/servers/mariadb.ts'

const joinMessages = (diagnostics: readonly Diagnostic[]): string =>
  diagnostics.map(({ message }) => message).join('\n')

async function diagnose(locks: Locks): Promise<string> {
  return joinMessages(await closeAfterTest(locks).admin.diagnose())
}

async function expectDoctorPrints(location: string, env: Record<string, string>): Promise<void> {
  const text = await new CliProcess(['doctor'], { env }).ended
  expect(text.stdout.replaceAll(/\s+/g, ' ')).toContain(location)
  const json = await new CliProcess(['doctor', '--json'], { env }).ended
  const { diagnostics } = JSON.parse(json.stdout) as { diagnostics: Diagnostic[] }
  expect(joinMessages(diagnostics)).toContain(location)
}

test.skipIf(DatabaseServer.isMissing(POSTGRES))(
  'PostgreSQL: names the database and the server of the environment, or of a client',
  async () => {
    const server = await DatabaseServer.start(POSTGRES)
    onTestFinished(() => server.end())
    const location = `the schema "holdfast" in the database "template1" of 127.0.0.1:${server.port};`
    await expectDoctorPrints(location, {
      HOLDFAST_URL: 'postgres://test@127.0.0.1',
      PGPORT: String(server.port),
      PGDATABASE: 'template1',
    })
    const options = { host: '127.0.0.1', port: server.port, user: 'test', database: 'template1' }
    expect(await diagnose(connect(new pg.Pool(options)))).toContain(location)
    expect(await diagnose(connect(postgres(options)))).toContain(location)
  },
)

test.skipIf(DatabaseServer.isMissing(MARIADB))(
  'MySQL: names the database and the server of a URL, or of a pool',
  async () => {
    const { server, url } = await startMariadb()
    onTestFinished(() => server.end())
    const location = `the table "holdfast" in the database "shop" of 127.0.0.1:${server.port};`
    await expectDoctorPrints(location, { HOLDFAST_URL: url })
    expect(await diagnose(connect(createPool(url)))).toContain(location)
  },
)

test.skipIf(DatabaseServer.isMissing(SINGLE_MONGODB))(
  'MongoDB: names the database and the server of a URL, or of a client',
  async () => {
    const server = await DatabaseServer.start(SINGLE_MONGODB)
    onTestFinished(() => server.end())
    const url = `mongodb://127.0.0.1:${server.port}`
    const location = `the collection "holdfast" in the database "test" of 127.0.0.1:${server.port};`
    await expectDoctorPrints(location, { HOLDFAST_URL: `${url}/test` })
    expect(await diagnose(connect(new MongoClient(url), { prefix: '' }))).toContain(location)
  },
)

test('files: names the directory, also on a network drive', async () => {
  const parent = realpathSync(mkdtempSync(join(tmpdir(), 'holdfast-doctor-')))
  onTestFinished(() => rmSync(parent, { recursive: true }))
  const [local, network] = [join(parent, 'local'), join(parent, 'network')]
  await expectDoctorPrints(local, { HOLDFAST_URL: `file:${local}` })
  const store = new NetworkFsStore(network, () => ({ directory: 0o700, file: 0o600 }))
  expect(joinMessages(await store.diagnose())).toContain(network)
})

test("the diagnostics name the client's prefix", async () => {
  expect(await diagnose(connect('memory:', { prefix: 'shop/' }))).toContain('the prefix "shop/"')
})
