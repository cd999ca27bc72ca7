import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { BackendError } from '../../errors/errors.ts'
import { createWatch, type ReadResult, type Store, type WriteRequest } from '../../store/index.ts'
import { cleanUpNextPage, startsCleanup } from './cleanup.ts'
import { ApiClient, WATCH_DURATION_MS } from './connection.ts'
import { Credentials } from './credentials.ts'
import { diagnose } from './diagnose.ts'
import {
  DELETE_AT,
  getDocumentName,
  type Lease,
  LEASES,
  listPage,
  RETENTION_MS,
  toLeaseName,
} from './lease.ts'
import { type KubernetesTarget } from './url.ts'

/** The `Date` header has whole seconds, and the clocks of API servers may differ by another one. */
const MAX_CLOCK_SKEW_MS = 2000
/** How long `close` waits for a cleanup, without which a short-lived process would never do one. */
const CLEANUP_GRACE_MS = 2000
const LIST_PAGE_SIZE = 250

/** Creates a store with one Lease for each document. It opens nothing until its first use. */
export function createKubernetesStore(target: KubernetesTarget): Store {
  const credentials = new Credentials(target)
  const api = new ApiClient(credentials)
  let cleanup: Promise<unknown> = Promise.resolve()

  async function read(name: string): Promise<ReadResult> {
    // Without a resourceVersion, a get is linearizable.
    const path = `${LEASES}/${toLeaseName(name)}`
    const expected = ['NotFound']
    const { isOk, body, nowMs } = await api.call<Lease>({ verb: 'get', path, expected })
    if (!isOk) return { version: '', value: '', nowMs }
    if (getDocumentName(body) !== name) {
      const problem = `the Lease ${toLeaseName(name)} was not written by holdfast for '${name}'`
      throw new BackendError('STORE_CORRUPT', `kubernetes: ${problem}; use another lock name`)
    }
    const { uid, resourceVersion, annotations } = body.metadata
    const value = annotations?.['holdfast/value'] ?? ''
    return { version: `${uid} ${resourceVersion}`, value, nowMs }
  }

  async function compareAndSet(write: WriteRequest): Promise<boolean> {
    const name = toLeaseName(write.name)
    const deleteAt = Math.ceil(write.deleteAt / 1000)
    const labels = { 'app.kubernetes.io/managed-by': 'holdfast', [DELETE_AT]: `${deleteAt}` }
    const annotations = {
      'holdfast/name': write.name,
      'holdfast/value': write.value,
      'holdfast/summary': write.summary,
      // The server keeps the resourceVersion if a write changes nothing.
      'holdfast/version': write.version,
    }
    // Without the uid, an update would create a Lease that was deleted since the read.
    const [uid, resourceVersion] = write.expectedVersion.split(' ')
    const body = { metadata: { name, uid, resourceVersion, labels, annotations } }
    const { isOk } = await api.call(
      uid
        ? { verb: 'update', path: `${LEASES}/${name}`, body, expected: ['Conflict', 'NotFound'] }
        : { verb: 'create', path: LEASES, body, expected: ['Conflict', 'AlreadyExists'] },
    )
    // A cleanup may fail, as without the permission. `diagnose` reports that.
    if (isOk && !uid && startsCleanup(name))
      cleanup = cleanup.then(() => cleanUpNextPage(api, store)).catch(() => {})
    return isOk
  }

  /** Omits idle locks. */
  async function* list(prefix: string): AsyncGenerator<string[]> {
    const { nowMs } = await listPage(api, 'limit=1')
    const selector = `${DELETE_AT}%3E${(nowMs + RETENTION_MS) / 1000}`
    const query = `limit=${LIST_PAGE_SIZE}&labelSelector=${selector}`
    let token: string | undefined
    do {
      const { body } = await listPage(api, query, token)
      const names = (body.items ?? []).flatMap((lease) => getDocumentName(lease) ?? [])
      yield names.filter((name) => name.startsWith(prefix))
      token = body.metadata.continue
    } while (token)
  }

  // Each watch begins with the current state, so there is no resourceVersion that could expire.
  const watch = createWatch(async (name, onChange, signal) => {
    const query = `watch=1&timeoutSeconds=${WATCH_DURATION_MS / 1000}`
    const path = `${LEASES}?${query}&fieldSelector=metadata.name%3D${toLeaseName(name)}`
    const request = { verb: 'watch', path, signal, expected: ['Forbidden'] } as const
    const { isOk, body } = await api.call<NodeJS.ReadableStream>(request)
    if (isOk) for await (const line of createInterface(body)) onChange(parseSummary(line))
    return isOk
  })

  const store: Store = {
    kind: 'kubernetes',
    maxClockSkewMs: MAX_CLOCK_SKEW_MS,
    minPollIntervalMs: 250,
    read,
    compareAndSet,
    list,
    diagnose: () => diagnose(api, credentials),
    watch,
    reconnect: () => api.reconnect(`${LEASES}/${toLeaseName('diagnose:')}`),
    async close() {
      await Promise.race([cleanup, sleep(CLEANUP_GRACE_MS, undefined, { ref: false })])
      api.close()
    },
  }
  return store
}

/** Returns the summary in an event of a watch. An `ERROR` event has none, and ends the watch. */
function parseSummary(line: string): string | undefined {
  try {
    const { type, object } = JSON.parse(line) as { type: string; object: Lease }
    return type === 'DELETED' ? '' : object.metadata.annotations?.['holdfast/summary']
  } catch {
    // The line is damaged, or comes from a proxy. Without a summary, the waiters poll.
    return undefined
  }
}
