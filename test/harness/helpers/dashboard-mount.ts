/** Checks that a dashboard which is mounted as documented answers only at its own path. */

import { once } from 'node:events'
import { request } from 'node:http'
import { expect } from 'vitest'
import { CHANGE_REQUEST } from '../../../src/ui/api-types.ts'

const READ_REQUEST = { method: 'GET', headers: {}, body: undefined }
const OWN_PATHS = ['/admin/locks', '/admin/locks/below']

/** A login on `/admin/locks` and all paths below it may take each of these for another path. */
const OTHER_PATHS = [
  '/admin',
  '/admin/locks-x',
  '/admin/locksrelease',
  '/admin/locks.json',
  '/admin/locks;x',
  '/admin/locks%20',
  '/admin/locks%3f',
  '/x/admin/locks',
  '/ADMIN/locks',
  '/admin/Locks',
  '//admin/locks',
  '/admin//locks',
  // Some routers decode the path, and a login may not.
  '/admin/%6cocks',
  '/%61dmin/lock%73',
  '/admin/%256cocks',
  '/admin%2flocks',
  '/admin/locks%2Fx',
  '/admin/locks%5cx',
  // nginx decodes a path and resolves its dot segments to select a rule, but forwards the original.
  '/admin/locks/..',
  '/admin/locks/../../public',
  '/admin/locks/%2e%2E/public',
  '/admin/locks/.%2e/public',
  '/admin/locks/..%2f..%2fpublic',
  '/admin/locks/x%2F..%2F..%2Fpublic',
  '/admin/locks/..\\public',
  '/admin/locks/..%5Cpublic',
  '/admin/locks/%252e%252e/public',
]

/** Returns the requests at and below `path` that the dashboard serves. Unlike `fetch`, keeps `..`. */
async function findServed(port: number, path: string): Promise<string[]> {
  const served: string[] = []
  for (const [{ method, headers, body }, rest, reply] of [
    [READ_REQUEST, '', '?asset=app.js'],
    [READ_REQUEST, '/data', '"allowsRelease"'],
    [CHANGE_REQUEST, '/release?name=a&kind=lock&fencingToken=1&request=false', '"outcome"'],
  ] as const) {
    const options = { host: '127.0.0.1', port, method, path: path + rest, headers, agent: false }
    const [response] = await once(request(options).end(body), 'response')
    const text = (await response.setEncoding('utf8').toArray()).join('')
    if (text.includes(reply)) served.push(`${method} ${options.path}`)
  }
  return served
}

/** @param port - A server with a dashboard at `/admin/locks` that has `allowRelease`. */
export async function expectOnlyOwnPath(port: number): Promise<void> {
  for (const path of OWN_PATHS) expect(await findServed(port, path)).toHaveLength(3)
  const served: string[] = []
  for (const path of OTHER_PATHS) served.push(...(await findServed(port, path)))
  expect(served).toEqual([])
}
