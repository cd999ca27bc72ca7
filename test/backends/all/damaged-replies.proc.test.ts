/**
 * Like `damaged-replies.test.ts`, but damages the replies that the drivers get from real servers.
 */

import { KubeConfig } from '@kubernetes/client-node'
import { Collection, Db, FindCursor } from 'mongodb'
import { afterEach, test, vi } from 'vitest'
import { ApiClient } from '../../../src/backends/kubernetes/connection.ts'
import { createKubernetesStore } from '../../../src/backends/kubernetes/store.ts'
import { ConnectionPool } from '../../../src/backends/mysql/connection.ts'
import { createBackend } from '../../../src/entry-points/store.ts'
import { SimulatedTime } from '../../../src/testing/simulated.ts'
import { connect } from '../../harness/connect.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import {
  HOSTILE_STRINGS,
  corrupt,
  expectResultsOrHoldfastErrors,
  pick,
} from '../../harness/helpers/corruption.ts'
import { SEED, RUN_MULTIPLIER } from '../../harness/helpers/settings.ts'
import { DatabaseServer, MARIADB, MONGODB } from '../../harness/servers/database.ts'
import { KubernetesServer } from '../../harness/servers/kubernetes.ts'
import { startMariadb } from '../../harness/servers/mariadb.ts'

const { random } = new SimulatedTime(SEED).runtime()

afterEach(() => vi.restoreAllMocks())

function damageReplies(prototype: object, method: string): void {
  const methods = prototype as Record<string, (...args: unknown[]) => Promise<unknown>>
  const original = methods[method]!
  vi.spyOn(methods, method).mockImplementation(async function (this: unknown, ...args) {
    const reply = await original.apply(this, args)
    if (random() > 0.03) return random() < 0.15 ? corrupt(reply, random) : reply
    const code = pick(random, [undefined, 13, 1213, ...HOSTILE_STRINGS])
    throw Object.assign(new Error(pick(random, HOSTILE_STRINGS)), { code, errno: code })
  })
}

async function fuzz(createTarget: () => Parameters<typeof connect>[0]): Promise<void> {
  for (let round = 0; round < 3 * RUN_MULTIPLIER; round += 1) {
    const runs = Array.from({ length: 8 }, async (_, index) => {
      await using locks = connect(createTarget(), {
        prefix: `${round}-${index}:`,
        logger: { debug() {}, warn() {} },
        requestTimeoutMs: 1000,
      })
      await expectResultsOrHoldfastErrors(locks, 500)
    })
    await Promise.all(runs)
  }
}

test.skipIf(DatabaseServer.isMissing(MARIADB))(
  'damaged rows of MySQL only fail calls',
  async () => {
    const { server, url } = await startMariadb()
    closeAfterTest(server)
    damageReplies(ConnectionPool.prototype, 'query')
    await fuzz(() => url)
  },
)

test.skipIf(DatabaseServer.isMissing(MONGODB))(
  'damaged documents of MongoDB only fail calls',
  async () => {
    const { port } = closeAfterTest(await DatabaseServer.start(MONGODB))
    damageReplies(Db.prototype, 'command')
    damageReplies(FindCursor.prototype, 'toArray')
    for (const method of ['findOne', 'updateOne']) damageReplies(Collection.prototype, method)
    await fuzz(() => `mongodb://127.0.0.1:${port}/shop`)
  },
)

test.skipIf(KubernetesServer.isMissing())(
  'damaged objects of Kubernetes only fail calls',
  async () => {
    const server = closeAfterTest(await KubernetesServer.start())
    const config = new KubeConfig()
    config.loadFromFile(server.writeKubeconfig(await server.createAccount()))
    damageReplies(ApiClient.prototype, 'call')
    await fuzz(() => createBackend(createKubernetesStore({ config })))
  },
)
