/** `connect` of `holdfast/kubernetes`, as far as it needs no server. */

import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inspect } from 'node:util'
import { afterEach, expect, onTestFinished, test, vi } from 'vitest'
import { createKubernetesStore } from '../../../src/backends/kubernetes/store.ts'
import * as kubernetes from '../../../src/entry-points/kubernetes.ts'
import * as kit from '../../../src/entry-points/store.ts'
import { memoryBackend } from '../../../src/testing/index.ts'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'

const { connect } = kubernetes

afterEach(() => void vi.unstubAllEnvs())

test('has the exports of holdfast/store', () => {
  expect({ ...kubernetes, connect: kit.connect }).toEqual({ ...kit })
})

test.each(['kubernetes:', 'kubernetes://', 'kubernetes://shop-1/', '"kubernetes://shop"\n'])(
  'takes %j, also from HOLDFAST_URL, and loads no kubeconfig yet',
  (url) => {
    vi.stubEnv('KUBECONFIG', '/missing')
    vi.stubEnv('HOLDFAST_URL', url)
    for (const locks of [connect(url), connect(), connect({ prefix: 'shop:' })])
      expect(closeAfterTest(locks).admin.backendKind).toBe('kubernetes')
  },
)

test('takes memory: and a backend, for tests', async () => {
  for (const target of ['memory:', memoryBackend()])
    expect(await closeAfterTest(connect(target)).run('a', () => 'ran')).toBe('ran')
})

test.each([
  ['kubernetes://Shop', 'write kubernetes://.*KUBECONFIG'],
  ['kubernetes://me:SECRET@host:6443/shop', 'write kubernetes://.*KUBECONFIG'],
  ['kubernetes://shop?token=SECRET', 'write kubernetes://.*KUBECONFIG'],
  ['redis://me:SECRET@host', "holdfast/kubernetes got .*import connect from 'holdfast/redis'"],
  ['kubernets://me:SECRET@host', 'unknown scheme.*kubernetes'],
])('rejects %s without quoting it', (url, hint) => {
  const message = expect.stringMatching(`^(?!.*SECRET).*${hint}`)
  expect(() => connect(url)).toThrow(expect.objectContaining({ code: 'INVALID_CONFIG', message }))
})

test('rejects another target, and an unknown option', () => {
  const error = expect.objectContaining({ name: 'TypeError', code: 'INVALID_ARGUMENT' })
  for (const target of [null, 1, new Map(), { namespace: 'shop' }])
    expect(() => connect(target as never)).toThrow(error)
})

test('without a URL, fails on first use', async () => {
  vi.stubEnv('HOLDFAST_URL', undefined)
  const locks = closeAfterTest(connect())
  await expect(locks.acquire('a')).rejects.toMatchObject({ code: 'INVALID_CONFIG' })
})

test.each([
  ['is missing', undefined, 'cannot be loaded'],
  ['is malformed', 'users: [{ token: SECRET', 'cannot be loaded'],
  ['has no context', 'clusters: []', 'select a context'],
])('a kubeconfig that %s is an error that does not quote it', async (_, content, hint) => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-kubeconfig-'))
  onTestFinished(() => rmSync(directory, { recursive: true }))
  vi.stubEnv('KUBECONFIG', join(directory, 'config'))
  if (content !== undefined) writeFileSync(join(directory, 'config'), content)
  await expect(closeAfterTest(connect('kubernetes://')).acquire('a')).rejects.toMatchObject({
    code: 'INVALID_CONFIG',
    message: expect.stringMatching(new RegExp(`^(?!.*SECRET).*${hint}`, 's')),
  })
})

test.each([
  ['the output of a plugin', '', { command: process.execPath, args: ['-p', '"SECRET"'] }, 'JSON'],
  ['the arguments of a plugin', '', { command: 'missing-plugin', args: ['SECRET'] }, 'ENOENT'],
  ["the password in the server's URL", 'me:SECRET@', undefined, 'ECONNREFUSED'],
])('a logged error does not contain %s', async (_, login, exec, reason) => {
  const config = new (await import('@kubernetes/client-node')).KubeConfig()
  const cluster = { name: 'test', server: `https://${login}127.0.0.1:1`, skipTLSVerify: false }
  config.loadFromClusterAndUser(cluster, { name: 'test', exec })
  const store = createKubernetesStore({ config })
  onTestFinished(() => store.close!())
  const logged = await store.read('a').catch((error: unknown) => inspect(error, { depth: null }))
  expect(logged).toContain(reason)
  expect(logged).not.toContain('SECRET')
})

const isInPod = existsSync('/var/run/secrets/kubernetes.io')

test.skipIf(process.platform === 'win32' || isInPod)(
  'outside a pod and without a kubeconfig, the error names both',
  async () => {
    vi.stubEnv('KUBECONFIG', undefined)
    vi.stubEnv('HOME', import.meta.dirname)
    await expect(closeAfterTest(connect('kubernetes://')).acquire('a')).rejects.toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringMatching(/set KUBECONFIG, or mount the pod's/),
    })
  },
)
