/** The built package assigns only those globals that the docs list. */

import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { beforeAll, describe, expect, test } from 'vitest'
import { readSnippet } from '../../tools/docs/pages.ts'
import { BACKEND_SERVERS } from '../harness/helpers/backend-servers.ts'
import { closeAfterTest } from '../harness/helpers/cleanup.ts'
import { KubernetesServer } from '../harness/servers/kubernetes.ts'

const LISTED = readSnippet('assigned-globals')
  .split('\n')
  .map((line) => line.split(' //')[0])

/** Defines `findAssigned`, which also reports an assignment that has been undone. */
const WATCH_GLOBALS = `
  // Node itself defines and replaces globals when some of them are first read.
  for (const object of [process, globalThis])
    for (const key of Reflect.ownKeys(object)) try { object[key] } catch {}
  const assigned = new Set()
  const comparisons = Object.entries({ process, globalThis }).map(([name, object]) => {
    const record = (key) => assigned.add(
      name + (typeof key === 'symbol' ? "[Symbol.for('" + key.description + "')]" : '.' + key),
    )
    for (const key of Reflect.ownKeys(object)) {
      let { value, get, set, writable, configurable } = Object.getOwnPropertyDescriptor(object, key)
      if (!configurable || !(writable || set)) continue
      Object.defineProperty(object, key, {
        get: get ?? (() => value),
        set(next) {
          record(key)
          value = next
          set?.call(object, next)
        },
      })
    }
    // The assignment of a new or inherited property passes through the prototype.
    Object.setPrototypeOf(object, new Proxy(Object.getPrototypeOf(object), {
      set: (target, key, ...rest) => record(key) && Reflect.set(target, key, ...rest),
    }))
    // A comparison finds what defineProperty and delete have changed.
    const before = Object.getOwnPropertyDescriptors(object)
    return () => {
      const after = Object.getOwnPropertyDescriptors(object)
      for (const key of Reflect.ownKeys({ ...before, ...after }))
        if (['value', 'get'].some((part) => !Object.is(before[key]?.[part], after[key]?.[part])))
          record(key)
    }
  })
  function findAssigned() {
    for (const compare of comparisons) compare()
    // EventEmitter counts the events that have a listener.
    assigned.delete('process._eventsCount')
    return [...assigned]
  }`

/** Hands a lock from one client to another, and then lets several callers compete for it. */
const useLocks = (entryPoint: string): string => `
  const { connect } = await import('${entryPoint}')
  const options = { ttl: '5m', wait: '5m', handleSignals: true }
  const [first, second] = [connect(target, options), connect(target, options)]
  const lease = await first.acquire('a')
  const waiting = second.run('a', () => {})
  while ((await first.admin.inspect('a')).waiterCount === 0) await new Promise(setImmediate)
  await lease.renew()
  await lease.release()
  await Promise.all([waiting, ...[first, second, first].map((locks) => locks.run('a', () => {}))])
  await Promise.all([first.close(), second.close()])`

/** Code that turns `url` into the argument of `connect`, for the backends with two drivers. */
const TARGETS: Record<string, Record<string, string>> = {
  redis: {
    ioredis: `new (await import('ioredis')).Redis(url, { lazyConnect: true })`,
    'node-redis': `(await import('redis')).createClient({ url })`,
  },
  postgres: {
    pg: `new (await import('pg')).default.Pool({ connectionString: url.replace('//', '//test@') })`,
    'postgres.js': `(await import('postgres')).default(url)`,
  },
}

/** Runs `setup` and `work` in a new process, and returns the globals that `work` has assigned. */
async function findAssigned(setup: string, work: string): Promise<string[]> {
  const code = [setup, WATCH_GLOBALS, work, 'console.log(JSON.stringify(findAssigned()))'].join(';')
  const running = promisify(execFile)(process.execPath, ['--input-type=module', '-e', code])
  closeAfterTest({ end: () => void running.child.kill('SIGKILL') })
  return JSON.parse((await running).stdout)
}

async function expectOnlyListedGlobals(setup: string, entryPoint = 'holdfast'): Promise<void> {
  const assigned = await findAssigned(setup, useLocks(entryPoint))
  expect(assigned).toContain("globalThis[Symbol.for('holdfast:layers')]")
  expect(assigned.filter((name) => !LISTED.includes(name))).toEqual([])
}

test('the check finds temporary assignments and lasting definitions', async () => {
  const work = `
    const { nextTick } = process
    process.nextTick = () => {}
    process.nextTick = nextTick
    globalThis.added = 1
    delete globalThis.added
    Object.defineProperty(process, 'defined', { value: 1 })`
  expect(await findAssigned('', work)).toEqual([
    'process.nextTick',
    'globalThis.added',
    'process.defined',
  ])
})

describe.each(BACKEND_SERVERS)('%s', (backend, start) => {
  let url: string
  beforeAll(async () => {
    const server = await start()
    url = server.url
    return () => server.end()
  })

  test.each(Object.entries(TARGETS[backend] ?? { 'a URL': 'url' }))(
    'with %s, locks assign only the listed globals',
    (_, target) =>
      expectOnlyListedGlobals(`const url = ${JSON.stringify(url)}, target = ${target}`),
  )
})

test.skipIf(KubernetesServer.isMissing())(
  'on Kubernetes, locks assign only the listed globals',
  async () => {
    const server = closeAfterTest(await KubernetesServer.start())
    const account = { namespace: await server.createNamespace(), token: server.adminToken }
    const setup = `
      const target = new (await import('@kubernetes/client-node')).KubeConfig()
      target.loadFromFile(${JSON.stringify(server.writeKubeconfig(account))})`
    await expectOnlyListedGlobals(setup, 'holdfast/kubernetes')
  },
)
