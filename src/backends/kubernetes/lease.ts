/** The stored format: a Lease with an empty `spec`, and a document in its annotations. */

import { createHash } from 'node:crypto'
import type { ApiClient, ApiReply } from './connection.ts'

export const LEASES = '/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases'
/** The label with `WriteRequest.deleteAt`, in epoch seconds. */
export const DELETE_AT = 'holdfast/delete-at'
/** How long after the expiry of all its requests a Lease reaches {@link DELETE_AT}. */
export const RETENTION_MS = 86_400_000

export interface Lease {
  readonly metadata: {
    readonly name: string
    readonly uid: string
    readonly resourceVersion: string
    readonly labels?: Readonly<Record<string, string>>
    readonly annotations?: Readonly<Record<string, string>>
  }
}

interface LeaseList {
  readonly metadata: { readonly continue?: string }
  readonly items?: readonly Lease[]
}

/** Returns the name of a document's Lease, which allows only 253 characters and few symbols. */
export function toLeaseName(name: string): string {
  return `holdfast-${createHash('sha256').update(name).digest('hex').slice(0, 40)}`
}

/** Returns the name of the document in a Lease, or `undefined` if holdfast did not create it. */
export function getDocumentName({ metadata }: Lease): string | undefined {
  const name = metadata.annotations?.['holdfast/name']
  return name !== undefined && toLeaseName(name) === metadata.name ? name : undefined
}

/** Lists the page of Leases at `token`, which is `''` for the first one. */
export async function listPage(
  api: ApiClient,
  query: string,
  token = '',
): Promise<ApiReply<LeaseList>> {
  const path = `${LEASES}?${query}&continue=${encodeURIComponent(token)}`
  const expected = token ? ['Expired', 'BadRequest'] : []
  const page = await api.call<LeaseList>({ verb: 'list', path, expected })
  // A token expires within minutes, and the failure then has a new one for the same position.
  return page.isOk ? page : listPage(api, query, page.body.metadata.continue)
}
