/** Finds the cluster, the user and the namespace by kubectl's rules, in client-go's `clientcmd`. */

import { existsSync, readFileSync, statSync } from 'node:fs'
import { isIPv6 } from 'node:net'
import { delimiter, dirname, join, resolve } from 'node:path'
import { MAX_FILE_BYTES } from '../../backend-kit/read-credential-file.ts'
import { configError } from './errors.ts'

const SERVICE_ACCOUNT = '/var/run/secrets/kubernetes.io/serviceaccount'
/** The fields with a path, which is relative to the kubeconfig that has the entry. */
const PATH_FIELDS = ['certificate-authority', 'client-certificate', 'client-key', 'tokenFile']
/** YAML turns a value such as `123` into a number, which kubectl rejects. */
const TEXT_FIELDS = ['server', 'namespace', ...PATH_FIELDS]
/** YAML, JSON or base64, as in a secret of a CI system. An error must not quote it as a path. */
const CONTENT_PATTERN = /:\s|":|^[A-Za-z\d+/=\s]{200,}$/

/** What this file needs of `@kubernetes/client-node`. */
export interface KubeconfigParser {
  loadAllYaml(text: string): unknown[]
  findHomeDir(): string | null
}

/** The fields that holdfast uses itself. An entry also has those that only the package uses. */
interface Entries {
  context: { cluster?: string; user?: string; namespace?: string }
  cluster: {
    server?: string
    'certificate-authority'?: string
    'insecure-skip-tls-verify'?: boolean
  }
  user: {
    token?: string
    tokenFile?: string
    username?: string
    'client-certificate'?: string
    'client-certificate-data'?: string
    'client-key'?: string
    exec?: { command?: unknown }
    as?: string
    'as-uid'?: string
    'as-groups'?: string[]
    'as-user-extra'?: Record<string, string[]>
  }
}

export type User = Entries['user']

/** A context with the entries that it names. Their paths are absolute. */
export interface Context {
  /** Empty for the configuration of the pod. */
  readonly name: string
  readonly namespace: string | undefined
  readonly cluster: Entries['cluster'] & { readonly server: string }
  readonly user: User
}

interface Kubeconfig {
  readonly path: string
  readonly content: Readonly<Record<string, unknown>>
}

/**
 * Reads the user's kubeconfig files, or else the configuration of the pod.
 *
 * @param selected - The name of a context, which overrides `current-context`.
 * @throws BackendError `INVALID_CONFIG`
 */
export function findContext(parser: KubeconfigParser, selected: string | undefined): Context {
  const paths = listKubeconfigs(parser)
  const files = paths.flatMap((path) => readKubeconfig(parser, path) ?? [])
  // kubectl would use a pod's own cluster, where the locks exclude no client that has the files.
  if (paths.length > 0 && files.length === 0)
    throw configError(`the kubeconfig cannot be loaded: found no file ${paths.join(' or ')}`)
  const name = selected ?? files.map(({ content }) => content['current-context']).find(Boolean)
  const pod = findPod()
  if (!name) {
    if (pod) return pod
    throw configError(
      files.length > 0
        ? `found no current-context in ${listPaths(files)}; select a context`
        : "found no cluster; set KUBECONFIG, or mount the pod's service account token",
    )
  }
  const context = findEntry(files, 'context', name)
  const { server = '', ...cluster } = findEntry(files, 'cluster', context.cluster)
  if (!/^https?:\/\//.test(server))
    throw configError(`the cluster "${context.cluster}" needs a server that starts with https://`)
  return {
    name: name as string,
    namespace: context.namespace || pod?.namespace,
    cluster: { ...cluster, server },
    user: context.user ? findEntry(files, 'user', context.user) : {},
  }
}

function listKubeconfigs(parser: KubeconfigParser): string[] {
  const list = process.env['KUBECONFIG'] ?? ''
  if (CONTENT_PATTERN.test(list))
    throw configError("KUBECONFIG must list paths; save the kubeconfig's text in a file")
  if (list) return list.split(delimiter).filter(Boolean)
  const home = parser.findHomeDir()
  return home ? [join(home, '.kube', 'config')].filter((path) => existsSync(path)) : []
}

/** Returns `undefined` if the file does not exist. */
function readKubeconfig(parser: KubeconfigParser, path: string): Kubeconfig | undefined {
  const refuse = (problem: string): Error =>
    configError(`the kubeconfig cannot be loaded: ${path} ${problem}`)
  let text, documents
  try {
    // As in kubectl, a pipe and `/dev/null` are allowed.
    text = statSync(path).size > MAX_FILE_BYTES ? undefined : readFileSync(path, 'utf8')
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException
    if (code === 'ENOENT') return undefined
    throw refuse(`cannot be read (${code}); it must be a file that this user may read`)
  }
  if (text === undefined) throw refuse('is too large; the limit is 16 MiB')
  try {
    documents = parser.loadAllYaml(text)
  } catch (error) {
    // The message of a YAML error quotes the file, which contains credentials.
    const { mark } = error as { mark?: { line: number } }
    throw refuse(
      `cannot be parsed${mark ? ` in line ${mark.line + 1}` : ''}; it must be UTF-8 YAML`,
    )
  }
  const [content = {}] = documents
  if (!isMapping(content) || (content['kind'] ?? 'Config') !== 'Config')
    throw refuse('has other content; it must be UTF-8 YAML with "kind: Config"')
  return { path, content }
}

/** Returns the first entry of a name, as a whole. Later files add no fields to it. */
function findEntry<Kind extends keyof Entries>(
  files: readonly Kubeconfig[],
  kind: Kind,
  name: unknown,
): Entries[Kind] {
  for (const { path, content } of files) {
    const item = [content[`${kind}s`]]
      .flat()
      .filter(isMapping)
      .find((each) => each['name'] === name)
    if (!item) continue
    const entry: Record<string, unknown> = Object.assign({}, item[kind])
    // The data of other tools. With YAML's aliases, it can be cyclic or huge.
    delete entry['extensions']
    const refuse = (problem: string): Error =>
      configError(`the ${kind} ${JSON.stringify(name)} in ${path} ${problem}`)
    // The package's parser does not merge, so a namespace could get lost.
    if (entry['<<']) throw refuse('has the merge key <<; write out its fields')
    const invalid = TEXT_FIELDS.find((field) => typeof (entry[field] ?? '') !== 'string')
    if (invalid) throw refuse(`needs a string as its ${invalid}; put the value in quotes`)
    return resolvePaths(entry, dirname(path))
  }
  throw configError(`found no ${kind} ${JSON.stringify(name ?? '')} in ${listPaths(files)}`)
}

function resolvePaths(entry: Record<string, unknown>, directory: string): object {
  for (const field of PATH_FIELDS) entry[field] &&= resolve(directory, entry[field] as string)
  const { exec } = entry as User
  // A bare name is looked up in PATH.
  if (typeof exec?.command === 'string' && /[/\\]/.test(exec.command))
    exec.command = resolve(directory, exec.command)
  return entry
}

/** Returns the configuration of the pod, if this process runs in one with a service account. */
function findPod(): Context | undefined {
  const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = process.env
  const [tokenFile, namespaceFile] = [`${SERVICE_ACCOUNT}/token`, `${SERVICE_ACCOUNT}/namespace`]
  if (!host || !port || !existsSync(tokenFile)) return undefined
  const server = `https://${isIPv6(host) ? `[${host}]` : host}:${port}`
  let namespace = process.env['POD_NAMESPACE']
  if (!namespace && existsSync(namespaceFile)) namespace = readFileSync(namespaceFile, 'utf8')
  const cluster = { server, 'certificate-authority': `${SERVICE_ACCOUNT}/ca.crt` }
  return { name: '', namespace, cluster, user: { tokenFile } }
}

function listPaths(files: readonly Kubeconfig[]): string {
  return files.map(({ path }) => path).join(' or ')
}

function isMapping(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
