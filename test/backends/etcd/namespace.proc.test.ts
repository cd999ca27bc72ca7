/** A user whose role may use only the keys under one prefix. */

import { expect, test } from 'vitest'
import { etcdConditions } from '../../../src/fencing/index.ts'
import { closeAfterFile, closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { Etcd, connectWithLongTimeout } from '../../harness/servers/etcd.ts'
import { expectEverythingWorks, expectSeparateNamespaces } from '../all/expect-namespaces.ts'

const etcd = closeAfterFile(await Etcd.start(1, { args: ['--bcrypt-cost=4'] }))
const SETUP = [
  'user add root:root',
  'user grant-role root root',
  'role add shop',
  'role grant-permission shop readwrite shop/ --prefix',
  'user add shop:secret',
  'user grant-role shop shop',
  'auth enable',
]
for (const command of SETUP) await etcd.etcdctl(command.split(' '))
const HOST = `127.0.0.1:${etcd.members[0]!.port}`
const SHOP_URL = `etcd://shop:secret@${HOST}`

const connectLocks = (query: string) => closeAfterTest(connectWithLongTimeout(SHOP_URL + query))

test('the advice of the permission error makes everything work, within the namespace', async () => {
  const error = (await connectLocks('')
    .acquire('a')
    .catch((thrown: unknown) => thrown)) as Error
  expect(error).toMatchObject({ code: 'PERMISSION_DENIED' })
  const [parameter] = /\?keyPrefix=\S+/.exec(error.message)!
  await expectEverythingWorks(SHOP_URL + parameter, `"shop/holdfast/" of http://${HOST};`)
})

test('a namespace is separate from the default one', () =>
  expectSeparateNamespaces(`${SHOP_URL}?keyPrefix=shop/`, `etcd://root:root@${HOST}`))

test('the permission error names the prefixes in use', async () => {
  await expect(connectLocks('?keyPrefix=blog/&lockPrefix=/locks/').acquire('a')).rejects.toThrow(
    'readwrite on blog/holdfast/ and /locks/',
  )
})

test('conditions name keys of the namespace, and lockPrefix stays a full path', async () => {
  const locks = connectLocks('?keyPrefix=shop/&lockPrefix=shop/locks/')
  const semaphore = locks.semaphore('permits', 2)
  const leases = await Promise.all([locks.acquire('a'), semaphore.acquire(), semaphore.acquire()])
  expect(new Set(leases.slice(1).map(({ fencingToken }) => fencingToken)).size).toBe(2)
  expect(etcdConditions(leases[0])[0]!.key).toMatch(/^shop\/locks\/a\//)
  for (const { key, createRevision } of leases.flatMap(etcdConditions)) {
    const fields = await etcd.etcdctl(['--user=shop:secret', 'get', key, '--write-out=fields'])
    expect(fields).toContain(`"CreateRevision" : ${createRevision}\n`)
  }
})
