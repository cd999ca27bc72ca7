/** Compares how `kubernetes://` and the real kubectl read the same files. */

import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { type AddressInfo, connect as connectTcp } from 'node:net'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join, resolve } from 'node:path'
import { inspect, promisify } from 'node:util'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { ApiClient } from '../../../src/backends/kubernetes/connection.ts'
import { Credentials } from '../../../src/backends/kubernetes/credentials.ts'
import { connect } from '../../../src/entry-points/kubernetes.ts'
import { findServer } from '../../../tools/servers.mjs'
import { closeAfterTest } from '../../harness/helpers/cleanup.ts'
import { requireNamespaces } from '../../harness/helpers/namespaces.ts'
import { createCertificates } from '../../harness/servers/certificates.ts'
import { type KubernetesAccount, KubernetesServer } from '../../harness/servers/kubernetes.ts'

/** The content of files by their paths. An object is written as JSON. */
type Files = Readonly<Record<string, object | string>>

const KUBECTL = findServer('KUBECTL')
const run = promisify(execFile)
const root = mkdtempSync(join(tmpdir(), 'holdfast-kubeconfig-'))
/** The home directory of the current test, which has its files. */
let home: string

beforeAll(async () => {
  if (!KUBECTL) console.warn('Skipping the tests that need kubectl. To install it: npm run servers')
  await Promise.all([createCertificates(root), import('@kubernetes/client-node')])
})
beforeEach(() => {
  home = mkdtempSync(join(root, 'home-'))
  vi.stubEnv('HOME', home)
  vi.stubEnv('KUBERNETES_SERVICE_HOST', undefined)
})
afterEach(() => void vi.unstubAllEnvs())
afterAll(() => rmSync(root, { recursive: true, force: true }))

describe.skipIf(!KUBECTL)('the server, the namespace and the user are those of kubectl', () => {
  const [a, b] = [describeCluster('a'), describeCluster('b')]
  const selecting = (name: string) => ({ 'current-context': name })
  const sameNames = JSON.stringify(a).replaceAll(/a(?=-token|-namespace)|(?<=1\/)a/g, 'other')
  const yaml = `# Café
current-context: c
contexts:
- name: c
  context: { cluster: c, user: c, namespace: shop }
clusters:
- name: c
  cluster:
    server: https://127.0.0.1:1/c
users:
- name: c
  user:
    token: c-token
`

  test.for<[string, string | undefined, Files]>([
    ['two files that select a context', 'a:b', { a, b }],
    ['the same files in the other order', 'b:a', { a, b }],
    ['a first file that selects none', 'x:b:a', { x: { ...a, ...selecting('') }, a, b }],
    ['a file that only selects', 'x:a:b', { x: selecting('b'), a, b }],
    ['the same names in two files', 'a:x', { a, x: sameNames }],
    ['the same names in the other order', 'x:a', { a, x: sameNames }],
    ['a file with only users', 'x:a', { a, x: { users: [{ name: 'a', user: { token: 'x' } }] } }],
    [
      'a first entry that lacks a field of the second',
      'x:a',
      { a, x: { contexts: [{ name: 'a', context: { cluster: 'a', user: 'a' } }] } },
    ],
    ['empty entries', ':b::a:', { a, b }],
    ['missing files', 'x:b:y:a', { a, b }],
    ['a repeated file', 'a:b:a', { a, b }],
    ['empty files', 'x:y:z:a', { x: '', y: '\n', z: '# Nothing yet\n', a }],
    ['lists that are null', 'x:a', { x: { clusters: null, users: null, contexts: null }, a }],
    [
      'incomplete entries that are not selected',
      'x:a',
      { x: { clusters: [{ name: 'x', cluster: {} }], contexts: [{ name: 'x', context: {} }] }, a },
    ],
    ['two documents in a file', 'x', { x: `${yaml}---\n${JSON.stringify(b)}` }],
    ['a byte order mark and CRLF', 'x', { x: `\uFEFF${yaml.replaceAll('\n', '\r\n')}` }],
    ['no KUBECONFIG', undefined, { '.kube/config': a }],
    ['an empty KUBECONFIG', '', { '.kube/config': a }],
    ['KUBECONFIG beside ~/.kube/config', 'x:b', { '.kube/config': a, b }],
  ])('with %s', async ([, list, files]) => {
    useFiles(list, files)
    // This subcommand connects nowhere.
    const view = await kubectl('config', 'view', '--minify', '--raw')
    const { server, namespace, options } = await new Credentials({}).get()
    expect({ server, namespace, headers: options.headers }).toEqual({
      server: view.clusters[0].cluster.server,
      namespace: view.contexts[0].context.namespace ?? 'default',
      headers: { Authorization: `Bearer ${view.users[0].user.token}` },
    })
  })
})

describe('a configuration that cannot be used is refused with its file and the cause', () => {
  const a = describeCluster('a')
  const withContext = (context: object) => ({ ...a, contexts: [{ name: 'a', context }] })

  test.for<[string, Files, string]>([
    ['only missing files', {}, 'found no file HOME/x or HOME/a'],
    ['a directory', { 'x/file': '', a }, 'HOME/x cannot be read (EISDIR)'],
    ['bad YAML', { x: 'a: 1\nb: *SECRET', a }, 'HOME/x cannot be parsed in line 2'],
    ['UTF-16', { x: Buffer.from('\uFEFFa: SECRET', 'utf16le'), a }, 'it must be UTF-8'],
    ['a huge file', { x: Buffer.alloc(2 ** 24 + 1), a }, 'HOME/x is too large'],
    ['a token in its place', { x: 'SECRET', a }, 'HOME/x has other content'],
    ['a manifest', { x: { apiVersion: 'v1', kind: 'Secret' }, a }, 'HOME/x has other content'],
    ['an empty file', { x: '' }, 'found no current-context in HOME/x;'],
    ['no such context', { x: 'current-context: b', a }, 'found no context "b" in HOME/x or HOME/a'],
    ['no such cluster', { a: withContext({ cluster: 'b' }) }, 'found no cluster "b" in HOME/a'],
    ['no such user', { a: withContext({ cluster: 'a', user: 'b' }) }, 'no user "b" in HOME/a'],
    ['lists that are none', { a: { ...a, contexts: 1 } }, 'found no context "a" in HOME/a'],
    ['a number as namespace', { a: withContext({ namespace: 1 }) }, 'string as its namespace'],
    [
      'a merge key',
      { a: withContext({ '<<': { namespace: 'shop' }, cluster: 'a' }) },
      'the context "a" in HOME/a has the merge key',
    ],
    [
      'a server without a scheme',
      { a: describeCluster('a', { server: 'me:SECRET@127.0.0.1:1' }) },
      'the cluster "a" needs a server that starts with https://',
    ],
  ])('%s', async ([, files, message]) => {
    useFiles('x:a', files)
    await expectRefusal(message)
  })

  describe.for(['certificate-authority', 'client-certificate', 'client-key', 'tokenFile'])(
    '%s',
    (field) => {
      test.for<[Files, string]>([
        [{}, 'does not exist'],
        [{ file: '' }, 'is empty'],
        [{ file: Buffer.from('\uFEFFSECRET', 'utf16le') }, 'cannot be parsed; it must be UTF-8'],
      ])('$1', async ([files, problem]) => {
        const entry = { [field]: 'file' }
        const isOfCluster = field === 'certificate-authority'
        const config = isOfCluster ? describeCluster('a', entry) : describeCluster('a', {}, entry)
        useFiles('config', { config, ...files })
        await expectRefusal(`HOME/file ${problem}`)
      })
    },
  )

  test('a key of another certificate', async () => {
    const user = { 'client-certificate': '../client.crt', 'client-key': '../server.key' }
    useFiles('config', { config: describeCluster('a', {}, user) })
    await expectRefusal(`${root}/client.crt and the key ${root}/server.key are no valid pair`)
  })

  const json = JSON.stringify(describeCluster('a', {}, { token: 'SECRET' }))
  test.for([
    ['YAML', 'users:\n- user:\n    token: SECRET'],
    ['JSON', json],
    ['base64', btoa(json)],
  ])('%s in KUBECONFIG itself', async ([, text]) => {
    vi.stubEnv('KUBECONFIG', text)
    await expectRefusal('KUBECONFIG must list paths')
  })

  async function expectRefusal(message: string): Promise<void> {
    const locks = closeAfterTest(connect('kubernetes://'))
    const error: unknown = await locks.acquire('a').catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({
      code: 'INVALID_CONFIG',
      message: expect.stringContaining(message.replaceAll('HOME', home)),
    })
    expect(inspect(error, { depth: null })).not.toContain('SECRET')
  }
})

test('a token file is read again after 10 s, and may be empty for a moment', async (context) => {
  vi.useFakeTimers({ toFake: ['performance'] })
  context.onTestFinished(() => void vi.useRealTimers())
  useFiles('config', { config: describeCluster('a', {}, { tokenFile: 'token' }), token: 'first' })
  const credentials = new Credentials({})
  expect((await credentials.get()).options.headers).toEqual({ Authorization: 'Bearer first' })
  writeFiles({ token: '' })
  await credentials.get()
  vi.advanceTimersByTime(10_000)
  await expect(credentials.get()).rejects.toMatchObject({ code: 'UNAVAILABLE' })
  writeFiles({ token: '\uFEFFsecond\r\n' })
  expect((await credentials.get()).options.headers).toEqual({ Authorization: 'Bearer second' })
})

test('the extensions of other tools are ignored, even if they are cyclic', async () => {
  const config = JSON.stringify(describeCluster('a', {}, { token: 'first', extensions: 'CYCLE' }))
  useFiles('config', { config: config.replace('"CYCLE"', ' &a [*a]') })
  const { options } = await new Credentials({}).get()
  expect(options.headers).toEqual({ Authorization: 'Bearer first' })
})

test('a client keeps its context when it loads the files again', async () => {
  useFiles('x:a:b', { a: describeCluster('a'), b: describeCluster('b') })
  const credentials = new Credentials({})
  await credentials.get()
  writeFiles({ x: 'current-context: b', a: describeCluster('a', {}, { token: 'renewed' }) })
  credentials.invalidate()
  expect(await credentials.get()).toMatchObject({
    namespace: 'a-namespace',
    options: { headers: { Authorization: 'Bearer renewed' } },
  })
})

describe.skipIf(!KUBECTL || KubernetesServer.isMissing())('on an API server', () => {
  let server: KubernetesServer
  let shop: KubernetesAccount
  let lab: KubernetesAccount
  beforeAll(async () => {
    server = await KubernetesServer.start([`--client-ca-file=${join(root, 'ca.crt')}`])
    shop = await server.createAccount()
    lab = await server.createAccount()
  })
  afterAll(() => server?.end())

  function describeServer(user: object, cluster: object = {}) {
    const address = `https://127.0.0.1:${server.port}`
    const own = { server: address, 'certificate-authority': server.caFile, ...cluster }
    return describeCluster('a', own, user)
  }

  test('with two files, a lock is where kubectl looks, and excludes a client of the first', async () => {
    const [first, second] = [server.writeKubeconfig(shop), server.writeKubeconfig(lab)]
    useFiles(`${first}:second`, {
      second: readFileSync(second, 'utf8').replaceAll('"test"', '"lab"'),
    })
    await closeAfterTest(connect('kubernetes://', { ttl: '5m' })).acquire('deploy')
    const { items } = await kubectl('get', 'leases')
    expect(JSON.stringify(items)).toContain('lock:deploy')
    useFiles(first, {})
    expect(await closeAfterTest(connect('kubernetes://')).tryAcquire('deploy')).toBeFalsy()
  })

  const exec = { apiVersion: 'client.authentication.k8s.io/v1beta1', command: './plugin' }
  const certificate = { 'client-certificate': 'client.crt', 'client-key': 'client.key' }

  test.for<[string, () => object, object?]>([
    ['a token file with a final newline', () => ({ tokenFile: 'token' })],
    ['a token file beside a token', () => ({ tokenFile: 'token', token: server.adminToken })],
    ['a missing token file beside a token', () => ({ tokenFile: 'absent', token: shop.token })],
    ['a client certificate', () => certificate],
    ['a plugin', () => ({ exec })],
    ['a plugin beside a token file', () => ({ exec, tokenFile: 'token' })],
    [
      'a plugin that fails, beside a token',
      () => ({ exec: { ...exec, command: 'false' }, token: shop.token }),
    ],
    ['an empty impersonation', () => ({ token: shop.token, as: '', 'as-groups': [] })],
    [
      'impersonation',
      () => ({
        token: server.adminToken,
        as: 'jane',
        'as-uid': '7',
        'as-groups': ['sales', 'staff'],
        'as-user-extra': { 'example.com/team': ['red', 'blue'] },
      }),
    ],
    ['a CA file', () => ({ token: shop.token }), { 'certificate-authority': 'ca.crt' }],
  ])('the identity is that of kubectl, with %s', async ([, getUser, cluster]) => {
    const credential = { ...exec, kind: 'ExecCredential', status: { token: lab.token } }
    // The paths are relative to the second file, and not to the one that selects the context.
    useFiles('first:other/config', {
      first: 'current-context: a',
      'other/config': describeServer(getUser(), cluster),
      'other/token': `${shop.token}\n`,
      'other/plugin': `#!/bin/sh\necho '${JSON.stringify(credential)}'`,
      'other/ca.crt': readFileSync(server.caFile, 'utf8').replaceAll('\n', '\r\n'),
      'other/client.crt': readFileSync(join(root, 'client.crt')),
      'other/client.key': readFileSync(join(root, 'client.key')),
    })
    expect(await askWhoAmI()).toEqual((await kubectl('auth', 'whoami')).status)
  })

  test('proxy-url and tls-server-name apply, as in kubectl', async () => {
    const proxy = createServer().on('connect', (_, client) => {
      const upstream = connectTcp(server.port, '127.0.0.1').on('error', () => {})
      client.on('error', () => {}).write('HTTP/1.1 200 OK\r\n\r\n')
      client.pipe(upstream).pipe(client)
    })
    // Nothing listens on this address, and the certificate is not valid for it.
    const cluster = { server: 'https://127.0.0.2:1', 'proxy-url': await listen(proxy) }
    const named = { ...cluster, 'tls-server-name': 'kubernetes.default' }
    useFiles('config', { config: describeServer({ token: shop.token }, named) })
    expect(await askWhoAmI()).toEqual((await kubectl('auth', 'whoami')).status)
    useFiles('config', { config: describeServer({ token: shop.token }, cluster) })
    await expect(askWhoAmI()).rejects.toThrow('altnames')
  })

  test('a context without a user still has the CA of its cluster', async () => {
    const contexts = [{ name: 'a', context: { cluster: 'a' } }]
    useFiles('config', { config: { ...describeServer({}), contexts } })
    await expect(askWhoAmI()).rejects.toThrow('system:anonymous')
  })

  test('like kubectl, holdfast sends no token over plain HTTP', async () => {
    const seen: unknown[] = []
    const plain = createServer(({ headers }, response) => {
      seen.push(headers.authorization)
      response.end('{}')
    })
    useFiles('config', { config: describeCluster('a', { server: await listen(plain) }) })
    await run(KUBECTL!, ['get', '--raw', '/'])
    await askWhoAmI()
    expect(seen).toEqual([undefined, undefined])
  })

  test("in a pod, the account and the namespace are kubectl's", async (context) => {
    const unshare = requireNamespaces(context.skip, ['-rm'])
    const config = describeServer({ token: lab.token })
    const inNamespace = (namespace?: string) => ({
      ...config,
      contexts: [{ name: 'a', context: { cluster: 'a', user: 'a', namespace } }],
    })
    writeFiles({
      'ca.crt': readFileSync(server.caFile),
      token: shop.token,
      namespace: `${shop.namespace}\n`,
      empty: '',
      unselected: { ...config, 'current-context': '' },
      'no-namespace': inNamespace(),
      'default-namespace': inNamespace('default'),
    })
    const environments = [
      {},
      { POD_NAMESPACE: 'variable' },
      { KUBECONFIG: 'empty' },
      { KUBECONFIG: 'unselected' },
      { KUBECONFIG: 'no-namespace' },
      { KUBECONFIG: 'no-namespace', POD_NAMESPACE: 'variable' },
      { KUBECONFIG: 'default-namespace', POD_NAMESPACE: 'variable' },
    ]
    // The accounts may not read Secrets, and the server's denial names the user and the namespace.
    const program = `
      import { spawnSync } from 'node:child_process'
      import { ApiClient } from '${import.meta.resolve('../../../src/backends/kubernetes/connection.ts')}'
      import { Credentials } from '${import.meta.resolve('../../../src/backends/kubernetes/credentials.ts')}'
      const askHoldfast = () => new ApiClient(new Credentials({}))
        .call({ verb: 'list', path: '/api/v1/namespaces/{namespace}/secrets' })
        .catch((error) => error.message)
      const results = []
      for (const env of ${JSON.stringify(environments)}) {
        Object.assign(process.env, { KUBECONFIG: '', POD_NAMESPACE: '' }, env)
        const { stderr } = spawnSync(${JSON.stringify(KUBECTL)}, ['get', 'secrets'])
        results.push([await askHoldfast(), String(stderr)])
      }
      process.env.KUBECONFIG = 'missing'
      console.log(JSON.stringify({ results, withMissingFile: await askHoldfast() }))`
    const target = '/var/run/secrets/kubernetes.io/serviceaccount'
    const script = `mount -t tmpfs none /var/run && mkdir -p ${target} && mount --bind "$HOME" ${target} && exec "$@"`
    const node = [process.execPath, '--input-type=module', '--eval', program]
    const env = {
      PATH: process.env['PATH'],
      HOME: home,
      KUBERNETES_SERVICE_HOST: '127.0.0.1',
      KUBERNETES_SERVICE_PORT: `${server.port}`,
      // Replaces localhost:8080 as kubectl's last resort.
      KUBERNETES_MASTER: `http://127.0.0.1:${server.port}`,
    }
    const args = [...unshare.slice(1), 'sh', '-c', script, 'sh', ...node]
    const { stdout } = await run(unshare[0], args, { cwd: home, env })
    const { results, withMissingFile } = JSON.parse(stdout)
    const findDenial = (text: string) => /User ".+ in the namespace ".+?"/.exec(text)![0]
    expect(results).toHaveLength(environments.length)
    for (const [own, reference] of results) expect(findDenial(own)).toBe(findDenial(reference))
    expect(withMissingFile).toContain('found no file missing')
  })
})

/** Returns a kubeconfig whose context, cluster and user have this name. */
function describeCluster(name: string, cluster: object = {}, user?: object) {
  return {
    apiVersion: 'v1',
    kind: 'Config',
    'current-context': name,
    contexts: [{ name, context: { cluster: name, user: name, namespace: `${name}-namespace` } }],
    // Nothing listens on port 1.
    clusters: [{ name, cluster: { server: `https://127.0.0.1:1/${name}`, ...cluster } }],
    users: [{ name, user: user ?? { token: `${name}-token` } }],
  }
}

function writeFiles(files: Files): void {
  for (const [name, content] of Object.entries(files)) {
    const path = join(home, name)
    const isRaw = typeof content === 'string' || Buffer.isBuffer(content)
    mkdirSync(dirname(path), { recursive: true })
    writeFileSync(path, isRaw ? content : JSON.stringify(content), { mode: 0o700 })
  }
}

/** Writes the files, and sets `KUBECONFIG` to a list of their names, such as `a:b`. */
function useFiles(list: string | undefined, files: Files): void {
  writeFiles(files)
  const paths = list?.split(':').map((name) => name && resolve(home, name))
  vi.stubEnv('KUBECONFIG', paths?.join(delimiter))
}

async function kubectl(...args: string[]) {
  return JSON.parse((await run(KUBECTL!, [...args, '--output=json'])).stdout)
}

/** Sends the request of `kubectl auth whoami`, with holdfast's credentials. */
async function askWhoAmI(): Promise<unknown> {
  const api = closeAfterTest(new ApiClient(new Credentials({})))
  const path = '/apis/authentication.k8s.io/v1/selfsubjectreviews'
  return (await api.call<{ status: unknown }>({ verb: 'create', path, body: {} })).body.status
}

async function listen(server: ReturnType<typeof createServer>): Promise<string> {
  await once(closeAfterTest(server).listen(0, '127.0.0.1'), 'listening')
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}
