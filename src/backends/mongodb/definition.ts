import type { MongoClient } from 'mongodb'
import {
  type ApplicationNamespace,
  checkApplicationNamespace,
} from '../../backend-kit/application-namespace.ts'
import type { BackendDefinition } from '../../backend-kit/backend-definition.ts'
import { CAS_CLAIM_TIMEOUT_MS } from '../../backend-kit/cas-claim-timeout.ts'
import { LazyBackend } from '../../backend-kit/lazy-backend.ts'
import { diagnoseCertificateCheck } from '../../backend-kit/url/parse-url.ts'
import { BackendError } from '../../errors/errors.ts'
import { hasDefaultDatabase } from './driver-internals.ts'
import type { MongoLike } from './index.ts'
import { findCollectionName, normalizeMongoUrl } from './url.ts'

const POLICY = { claimTimeoutMs: CAS_CLAIM_TIMEOUT_MS }

export const MONGODB: BackendDefinition = {
  kind: 'mongodb',
  drivers: ['MongoDB'],
  fromUrl(url, { requestTimeoutMs, log }) {
    const normalized = normalizeMongoUrl(url)
    const collectionName = findCollectionName(url)
    const load = async () =>
      (await import('./index.ts')).createMongoBackend(
        normalized,
        requestTimeoutMs,
        log,
        collectionName,
      )
    const [, unsafeParameter] =
      /[?&]((?:tlsInsecure|tlsAllowInvalidCertificates)=true|rejectUnauthorized=false)/i.exec(
        url,
      ) ?? []
    const diagnostics = diagnoseCertificateCheck(
      unsafeParameter !== undefined,
      `remove ${unsafeParameter}, and set tlsCAFile=ca.pem for a custom CA`,
    )
    return new LazyBackend('mongodb', load, POLICY, diagnostics)
  },
  fromClient(client, { prefix, log }) {
    if (!('startSession' in client)) return undefined
    if (isDriverClient(client)) {
      rejectMongooseClient(client)
      checkApplicationNamespace('mongodb', findMissingDatabase(client), prefix)
    }
    const load = async () =>
      (await import('./index.ts')).createMongoBackendFromClient(client as MongoLike, log)
    return new LazyBackend('mongodb', load, POLICY)
  },
}

/** False for Mongoose and its connections, which know their database, and for drivers before 4. */
function isDriverClient(client: object): client is MongoClient {
  return !('connection' in client || 'getClient' in client) && 'options' in client
}

/** Mongoose keeps its option `dbName` from its client, which would lock in another database. */
function rejectMongooseClient({ options: { driverInfo, dbName } }: MongoClient): void {
  if (!driverInfo?.name?.includes('Mongoose')) return
  throw new BackendError(
    'INVALID_CONFIG',
    "mongodb: a client from Mongoose's getClient() hides the database of its connection; pass the connection to connect. " +
      `Existing locks are in the database '${dbName}'. If the connection has another dbName, stop the old processes first, ` +
      `or pass connection.useDb('${dbName}'), which keeps the locks where they are`,
  )
}

/** With a client that has no database, the application names one in each call of `db()`. */
function findMissingDatabase(client: MongoClient): ApplicationNamespace | undefined {
  if (!hasDefaultDatabase(client)) return undefined
  return {
    description: "the client's URL names no database, and the name in client.db()",
    hasLockNamespace: false,
    caution: "Adding a database to the URL moves the locks out of 'test', and needs the same stop",
  }
}
