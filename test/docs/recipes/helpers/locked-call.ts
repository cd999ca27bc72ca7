/** The tests for each example that does the application's work under a lock for an ID. */

import { expect, onTestFinished, test } from 'vitest'
import { connect, type ConnectOptions, type Locks, subscribe } from '../../../../src/index.ts'
import { closeAfterTest } from '../../../harness/helpers/cleanup.ts'
import { PRODUCTION_OPTIONS } from '../../../harness/helpers/production-options.ts'
import { until } from '../../../harness/helpers/until.ts'
import { RedisServer } from '../../../harness/servers/redis.ts'

const CALLER_COUNT = 500

export function connectForProduction(url: string, options?: ConnectOptions): Locks {
  return closeAfterTest(connect(url, { ...PRODUCTION_OPTIONS, ...options }))
}

/** Force-releases a lock, and waits until its holder in this process has noticed. */
export async function loseLease(
  { admin }: Locks,
  name: string,
  options: { readonly kind?: 'election' } = {},
): Promise<void> {
  let isLost = false
  onTestFinished(subscribe('holdfast:lost', () => void (isLost = true)))
  const { holders } = (await admin.inspect(name, options))!
  await admin.forceRelease(name, holders[0]!.fencingToken, options)
  await until(() => isLost, `the loss of ${name}`)
}

export interface ReplicaScope {
  /** Replaces the example's client, including its options, by that of the production guide. */
  readonly connect: (url: string) => Locks
  /** The application's work, which ignores a lost lease. It returns `'done'`. */
  readonly work: (id: string) => Promise<string>
}

export type Call = (id: string) => Promise<unknown>

export interface LockedCall {
  /** Precedes the ID in the name of the lock. */
  readonly namePrefix: string
  /** Whether a caller waits for a busy lock, at least for a while. */
  readonly waits: boolean
  /** What a call returns, or the code of its error. The work throws the code `EWORK`. */
  readonly outcomes: { readonly busy: unknown; readonly failed: unknown; readonly lost: unknown }
  /** Runs the example once for each replica. A successful call returns the result of the work. */
  start(scope: ReplicaScope): Promise<Call>
}

/** Starts two replicas, whose work blocks until the test lets it finish. */
async function deploy(example: LockedCall) {
  const server = closeAfterTest(await RedisServer.start())
  const clients: Locks[] = []
  const running = new Set<string>()
  const counts = { started: 0, overlapping: 0, settled: 0 }
  let finish = (): void => {}
  const finished = new Promise<void>((resolve) => (finish = resolve))
  const errors: Error[] = []
  const scope: ReplicaScope = {
    connect(url) {
      clients.push(connectForProduction(url.replace(/^redis:\/\/[\w-]+/, server.url)))
      return clients.at(-1)!
    },
    async work(id) {
      counts.started += 1
      if (running.has(id)) counts.overlapping += 1
      running.add(id)
      await finished
      await new Promise(setImmediate)
      running.delete(id)
      if (errors.length > 0) throw errors.pop()
      return 'done'
    },
  }
  const replicas = [await example.start(scope), await example.start(scope)]
  onTestFinished(finish)

  async function call(index: number, id: string): Promise<unknown> {
    const outcome = await replicas[index % 2]!(id).catch((error) => error.code ?? error)
    // On a busy machine, the server's reply can take longer than the example's wait.
    if (outcome === 'UNAVAILABLE' || outcome === 503) return call(index, id)
    counts.settled += 1
    return outcome
  }
  const callMany = (toId: (index: number) => string): Promise<unknown[]> =>
    Promise.all(Array.from({ length: CALLER_COUNT }, (_, index) => call(index, toId(index))))
  const waitForWork = () => until(() => counts.started > 0, 'the work')
  const observer = clients[0]!
  const waitUntilFree = (id: string) =>
    until(async () => !(await observer.admin.inspect(example.namePrefix + id)), 'the release')
  return { call, callMany, counts, errors, finish, observer, waitForWork, waitUntilFree }
}

export function testLockedCall(example: LockedCall): void {
  const { namePrefix, outcomes, waits } = example
  const name = `${namePrefix}7`

  test(`500 callers on two replicas ${waits ? 'take turns' : 'are refused while one works'}`, async () => {
    const { call, callMany, counts, finish, observer, waitForWork } = await deploy(example)
    const first = call(0, '7')
    await waitForWork()
    const others = callMany(() => '7')
    const hasWaiters = async () => Boolean((await observer.admin.inspect(name))?.waiters.length)
    await until(
      async () => counts.overlapping > 0 || counts.settled >= CALLER_COUNT || (await hasWaiters()),
      'the other callers',
    )
    finish()
    expect(await first).toBe('done')
    const admitted = (await others).filter((outcome) => outcome !== outcomes.busy)
    expect(admitted).toEqual(Array(waits ? counts.started - 1 : 0).fill('done'))
    expect(counts.overlapping).toBe(0)
  })

  test('500 distinct names are held at once, and then released', async () => {
    const { callMany, counts, finish, waitUntilFree } = await deploy(example)
    const results = callMany(String)
    await until(() => counts.started + counts.settled >= CALLER_COUNT, 'the work of each caller')
    finish()
    expect(await results).toEqual(Array(CALLER_COUNT).fill('done'))
    await Promise.all((await results).map((_, index) => waitUntilFree(String(index))))
  })

  test('an error of the work fails the call, and frees the lock for the other replica', async () => {
    const { call, errors, finish, waitUntilFree } = await deploy(example)
    errors.push(Object.assign(new Error('the work failed'), { code: 'EWORK' }))
    finish()
    expect(await call(0, '7')).toBe(outcomes.failed)
    await waitUntilFree('7')
    expect(await call(1, '7')).toBe('done')
  })

  test('a lease that is lost halfway fails the call, but not the next one', async () => {
    const { call, finish, observer, waitForWork, waitUntilFree } = await deploy(example)
    const result = call(0, '7')
    await waitForWork()
    await loseLease(observer, name)
    finish()
    expect(await result).toBe(outcomes.lost)
    await waitUntilFree('7')
    expect(await call(0, '7')).toBe('done')
  })
}
