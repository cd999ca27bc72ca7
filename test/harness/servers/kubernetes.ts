/** A real `kube-apiserver` with RBAC and its own etcd, on free loopback ports. It has no nodes. */

import { type ChildProcess, spawn } from 'node:child_process'
import { generateKeyPairSync, randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import type { IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { findServer } from '../../../tools/servers.mjs'
import { killOnExit } from '../processes/kill-on-exit.ts'
import { pauseProcess } from '../processes/pause-process.ts'
import { Etcd } from './etcd.ts'
import { freePort } from './free-port.ts'

const KUBE_APISERVER = findServer('KUBE_APISERVER')
const START_TIMEOUT_MS = 90_000
const POLL_INTERVAL_MS = 50

/** The verbs on Leases that the store uses. Only its cleanup needs `delete`. */
export const LEASE_VERBS: readonly string[] = ['get', 'list', 'watch', 'create', 'update', 'delete']

/** The API groups that the tests use, or without which the server never becomes ready. */
const API_GROUPS = [
  'admissionregistration.k8s.io/v1',
  'v1',
  'apiextensions.k8s.io/v1',
  'apiregistration.k8s.io/v1',
  'authentication.k8s.io/v1',
  'authorization.k8s.io/v1',
  'coordination.k8s.io/v1',
  'discovery.k8s.io/v1',
  'flowcontrol.apiserver.k8s.io/v1',
  'networking.k8s.io/v1',
  'rbac.authorization.k8s.io/v1',
  'scheduling.k8s.io/v1',
]
const ADMISSION_PLUGINS_OF_OTHER_GROUPS = [
  'DefaultIngressClass',
  'DefaultStorageClass',
  'MutatingAdmissionPolicy',
  'MutatingAdmissionWebhook',
  'RuntimeClass',
  'ValidatingAdmissionPolicy',
  'PersistentVolumeClaimResize',
]

export interface KubernetesReply<Body> {
  readonly status: number
  /** The parsed JSON, or else the text. */
  readonly body: Body
}

/** A service account in its own namespace, with a Role for the Leases there. */
export interface KubernetesAccount {
  readonly namespace: string
  readonly name: string
  readonly token: string
}

export interface KubeconfigOptions {
  /** The port to connect to, such as that of a `TcpProxy`. Defaults to the server's. */
  readonly port?: number
}

export class KubernetesServer {
  readonly port: number
  readonly etcd: Etcd
  /** The token of a member of `system:masters`. */
  readonly adminToken: string = randomUUID()
  readonly #directory = mkdtempSync(join(tmpdir(), 'holdfast-kubernetes-'))
  readonly #extraArgs: readonly string[]
  #process: ChildProcess | undefined
  #logTail = ''
  #hasEnded = false

  private constructor(port: number, etcd: Etcd, extraArgs: readonly string[]) {
    this.port = port
    this.etcd = etcd
    this.#extraArgs = extraArgs
  }

  /** Whether `kube-apiserver` is not installed, or its client cannot run. If so, prints why. */
  static isMissing(): boolean {
    if (KUBE_APISERVER === undefined)
      console.warn('Skipping the tests that need kube-apiserver. To install it: npm run servers')
    return KUBE_APISERVER === undefined
  }

  static async start(extraArgs: readonly string[] = []): Promise<KubernetesServer> {
    const server = new KubernetesServer(await freePort(), await Etcd.start(), extraArgs)
    try {
      server.#writeCredentials()
      await server.launch()
      return server
    } catch (error) {
      await server.end()
      throw error
    }
  }

  /**
   * The path of the certificates that the server has generated, which clients must trust. They are
   * valid from an hour ago, so a client's clock may be behind.
   */
  get caFile(): string {
    return join(this.#directory, 'apiserver.crt')
  }

  /** Starts the API server after `kill`, with its port and data. Resolves when it is ready. */
  async launch(): Promise<void> {
    if (KUBE_APISERVER === undefined) throw new Error('kube-apiserver is not installed')
    if (this.#hasEnded) return
    const child = spawn(KUBE_APISERVER, this.#getArgs(), {
      cwd: this.#directory,
      stdio: ['ignore', 'ignore', 'pipe'],
      // Less garbage collection saves CPU time at startup.
      env: { ...process.env, GOGC: '400' },
    })
    killOnExit(child)
    this.#process = child
    child.stderr.on('data', (chunk) => (this.#logTail = `${this.#logTail}${chunk}`.slice(-4000)))
    await this.#waitUntil('be ready', async () => {
      // The request fails until the server listens.
      const reply = await this.request('GET', '/readyz').catch(() => undefined)
      return reply?.status === 200
    })
  }

  /** Kills the API server. Its etcd keeps running. */
  async kill(): Promise<void> {
    const child = this.#process
    if (!child || this.#hasExited) return
    const exited = once(child, 'exit')
    child.kill('SIGKILL')
    await exited
  }

  async restart(): Promise<void> {
    await this.kill()
    await this.launch()
  }

  /** Pauses the API server. Its connections stay open. */
  freeze(): void {
    pauseProcess(this.#process)
  }

  thaw(): void {
    this.#process?.kill('SIGCONT')
  }

  async end(): Promise<void> {
    this.#hasEnded = true
    await this.kill()
    await this.etcd.end()
    rmSync(this.#directory, { recursive: true, force: true })
  }

  /** Sends a request, by default as the administrator. `PATCH` sends a JSON merge patch. */
  async request<Body = unknown>(
    method: string,
    path: string,
    body?: object,
    token: string = this.adminToken,
  ): Promise<KubernetesReply<Body>> {
    const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json'
    const payload = body === undefined ? '' : JSON.stringify(body)
    const headers = {
      authorization: `Bearer ${token}`,
      'content-type': type,
      // Node.js would send the body of a DELETE without a length.
      'content-length': Buffer.byteLength(payload),
    }
    const options = { method, headers, ca: readFileSync(this.caFile), agent: false }
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request(`https://127.0.0.1:${this.port}${path}`, options, resolve)
        .on('error', reject)
        .end(payload)
    })
    const content = await text(response)
    const isJson = response.headers['content-type'] === 'application/json'
    return { status: response.statusCode ?? 0, body: isJson ? JSON.parse(content) : content }
  }

  /** Like `request` as the administrator, but returns the body, and throws on a failure. */
  async admin<Body = unknown>(method: string, path: string, body?: object): Promise<Body> {
    const reply = await this.request<Body>(method, path, body)
    if (reply.status >= 300)
      throw new Error(`${method} ${path}: ${reply.status} ${JSON.stringify(reply.body)}`)
    return reply.body
  }

  /** Creates a namespace with a random name, and returns the name. */
  async createNamespace(): Promise<string> {
    const name = createName('test')
    await this.admin('POST', '/api/v1/namespaces', { metadata: { name } })
    return name
  }

  /**
   * Creates a service account, and a Role and a RoleBinding of the same name. Resolves when the
   * authorizer knows them.
   *
   * @param options.namespace - An existing namespace. Defaults to a new one.
   * @param options.verbs - What the account may do with Leases. Defaults to `LEASE_VERBS`.
   */
  async createAccount(
    options: { readonly namespace?: string; readonly verbs?: readonly string[] } = {},
  ): Promise<KubernetesAccount> {
    const { namespace = await this.createNamespace(), verbs = LEASE_VERBS } = options
    const name = createName('account')
    const metadata = { name }
    const rbac = `/apis/rbac.authorization.k8s.io/v1/namespaces/${namespace}`
    const rule = { apiGroups: ['coordination.k8s.io'], resources: ['leases'], verbs }
    await this.admin('POST', `/api/v1/namespaces/${namespace}/serviceaccounts`, { metadata })
    await this.admin('POST', `${rbac}/roles`, { metadata, rules: verbs.length > 0 ? [rule] : [] })
    await this.admin('POST', `${rbac}/rolebindings`, {
      metadata,
      subjects: [{ kind: 'ServiceAccount', name, namespace }],
      roleRef: { apiGroup: 'rbac.authorization.k8s.io', kind: 'Role', name },
    })
    const account = { namespace, name, token: await this.createToken({ namespace, name }) }
    const [verb] = verbs
    if (verb !== undefined)
      await this.#waitUntil(`apply the Role ${name}`, () => this.isAllowed(account, verb))
    return account
  }

  /** Whether the authorizer, whose cache lags behind a change of a Role, allows `verb` on Leases. */
  async isAllowed({ namespace, token }: KubernetesAccount, verb: string): Promise<boolean> {
    const resourceAttributes = { namespace, verb, group: 'coordination.k8s.io', resource: 'leases' }
    const { body } = await this.request<{ status?: { allowed?: boolean } }>(
      'POST',
      '/apis/authorization.k8s.io/v1/selfsubjectaccessreviews',
      { spec: { resourceAttributes } },
      token,
    )
    return body.status?.allowed === true
  }

  /**
   * Creates a token with a TokenRequest, as the kubelet does. It is valid for a day.
   *
   * @param secret - The name of a Secret in the account's namespace. Deleting it revokes the token,
   *   within the 10 s for which the server caches an authentication.
   */
  async createToken(
    { namespace, name }: Pick<KubernetesAccount, 'namespace' | 'name'>,
    secret?: string,
  ): Promise<string> {
    const boundObjectRef = secret && { apiVersion: 'v1', kind: 'Secret', name: secret }
    const { status } = await this.admin<{ status: { token: string } }>(
      'POST',
      `/api/v1/namespaces/${namespace}/serviceaccounts/${name}/token`,
      { spec: { expirationSeconds: 86_400, boundObjectRef } },
    )
    return status.token
  }

  /** Writes a kubeconfig whose context has the account's namespace, and returns its path. */
  writeKubeconfig(
    { namespace, token }: Pick<KubernetesAccount, 'namespace' | 'token'>,
    { port = this.port }: KubeconfigOptions = {},
  ): string {
    const cluster = { server: `https://127.0.0.1:${port}`, 'certificate-authority': this.caFile }
    const kubeconfig = {
      apiVersion: 'v1',
      kind: 'Config',
      'current-context': 'test',
      clusters: [{ name: 'test', cluster }],
      users: [{ name: 'test', user: { token } }],
      contexts: [{ name: 'test', context: { cluster: 'test', user: 'test', namespace } }],
    }
    const path = join(this.#directory, createName('kubeconfig'))
    writeFileSync(path, JSON.stringify(kubeconfig))
    return path
  }

  #writeCredentials(): void {
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
    const pem = privateKey.export({ type: 'sec1', format: 'pem' })
    writeFileSync(join(this.#directory, 'signing.key'), pem)
    writeFileSync(join(this.#directory, 'tokens.csv'), `${this.adminToken},admin,1,system:masters`)
  }

  #getArgs(): string[] {
    return [
      `--etcd-servers=${this.etcd.endpoints.join()}`,
      '--bind-address=127.0.0.1',
      '--advertise-address=127.0.0.1',
      `--secure-port=${this.port}`,
      `--cert-dir=${this.#directory}`,
      '--token-auth-file=tokens.csv',
      '--authorization-mode=RBAC',
      '--service-account-issuer=https://127.0.0.1',
      '--service-account-key-file=signing.key',
      '--service-account-signing-key-file=signing.key',
      '--service-cluster-ip-range=10.0.0.0/24',
      // The reconciler rejects a loopback address.
      '--endpoint-reconciler-type=none',
      '--enable-priority-and-fairness=false',
      `--runtime-config=api/all=false,${API_GROUPS.map((group) => `${group}=true`).join()}`,
      `--disable-admission-plugins=${ADMISSION_PLUGINS_OF_OTHER_GROUPS.join()}`,
      ...this.#extraArgs,
    ]
  }

  get #hasExited(): boolean {
    const child = this.#process
    return child !== undefined && (child.exitCode !== null || child.signalCode !== null)
  }

  async #waitUntil(goal: string, isReached: () => Promise<boolean>): Promise<void> {
    const giveUpAt = performance.now() + START_TIMEOUT_MS
    while (!this.#hasEnded && !(await isReached())) {
      if (this.#hasExited || performance.now() > giveUpAt)
        throw new Error(`kube-apiserver failed to ${goal}:\n${this.#logTail}`)
      await sleep(POLL_INTERVAL_MS)
    }
  }
}

function createName(prefix: string): string {
  return `${prefix}-${randomUUID().slice(0, 8)}`
}
