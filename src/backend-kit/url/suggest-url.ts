/**
 * Rewrites another tool's connection string as a URL, for an error message. Secrets, and parts that
 * are missing or cannot be shown, become placeholders in capitals.
 */

import { escapeControlChars } from '../../util/escape.ts'
import { SCHEMES_BY_KIND, type ServerKind } from '../backend-definition.ts'
import { isPlainText, isPublicParameter } from './format-url.ts'
import {
  isNameQuotable,
  isSecurityParameter,
  parseHostList,
  type QueryParameter,
  splitServerUrl,
} from './parse-url.ts'
import { createUrlErrorFactory } from './url-error.ts'

/** A longer suggestion is replaced with a template. */
const MAX_SUGGESTION_LENGTH = 500

/** The parts of a connection string. None is decoded. */
interface Source {
  readonly scheme: string
  readonly credentials?: string | undefined
  readonly hosts: string
  /** The path after the hosts, which is that of a Unix socket if `scheme` ends in `unix`. */
  readonly path: string
  readonly parameters: readonly QueryParameter[]
}

/** What a suggestion says about its server. */
interface Location {
  readonly scheme: string
  /** The hosts and the path. */
  readonly address: string
  readonly query: readonly string[]
}

const TLS_SCHEMES = /^(?:tls|https)$/
const USER_PARAMETERS = /^user(?:name)?$/
const PASSWORD_PARAMETERS = /^(?:password|auth)$/
const DATABASE_PARAMETERS = /^(?:db|dbname|dbindex|database)$/
/** The parameters that the suggestion has in another place. */
const MOVED_PARAMETERS = [USER_PARAMETERS, PASSWORD_PARAMETERS, DATABASE_PARAMETERS]
/** What turns on TLS in the clients of Redis, whose URLs say that in the scheme here. */
const TLS_SETTING = /^(?:(?:ssl|tls)=(?:true|1)|scheme=(?:tls|rediss))$/i

/** Returns the URL that reaches the server and the database of `text`, with the same security. */
export function suggestUrl(text: string, kind: ServerKind): string {
  const source = hasKeywords(text) ? readKeywords(text) : readUrl(text)
  const url = source && formatSuggestion(kind === 'redis' ? moveTlsSetting(source) : source, kind)
  if (url !== undefined && url.length <= MAX_SUGGESTION_LENGTH) return escapeControlChars(url)
  // The template errs on the side of TLS, because a user may not fill in all parameters.
  const mayUseTls = isSecurityParameter(text) || text.includes('https:')
  const given = getScheme(/^[a-z+]*/.exec(text)![0], kind)
  const hasTlsScheme = kind === 'redis' || kind === 'etcd'
  const scheme = mayUseTls ? given.replace(/^(?:redis|valkey|etcd)(?=$|\+[cs])/, '$&s') : given
  const query = [mayUseTls && !hasTlsScheme && 'ssl=true', text.includes('=') && 'PARAMETERS']
  const search = query.filter(Boolean).join('&')
  return `${scheme}://USER:PASSWORD@${getTemplate(scheme)}${search && `?${search}`}`
}

function moveTlsSetting(source: Source): Source {
  const parameters = source.parameters.filter((pair) => !TLS_SETTING.test(pair.join('=')))
  if (parameters.length === source.parameters.length) return source
  const [topology = ''] = /\+(?:cluster|sentinel)$/.exec(source.scheme) ?? []
  return { ...source, parameters, scheme: `rediss${topology}` }
}

function getTemplate(scheme: string): string {
  if (scheme.endsWith('+unix')) return '/PATH'
  if (scheme.endsWith('+sentinel')) return 'HOST:PORT/PRIMARY/DATABASE'
  return /^etcd|\+cluster$/.test(scheme) ? 'HOST:PORT' : 'HOST:PORT/DATABASE'
}

/** Without a keyword for the server, the `=` may be part of a password, as in `me:a=b@host:5432`. */
function hasKeywords(text: string): boolean {
  const serverKeyword = /(?:^|[:;\s])(?:host|hostaddr|dbname|service|unix_socket) *=/
  return /^(?:\w+:)?\s*\w+ *=/.test(text) && serverKeyword.test(text)
}

/** Reads libpq's `host=a dbname='b'` and PDO's `mysql:host=a;dbname=b`. */
function readKeywords(text: string): Source | undefined {
  const settings = text.replace(/^\w+:/, '')
  // Only for PDO, a semicolon ends a value.
  const end = settings === text ? String.raw`\s` : String.raw`\s;`
  const setting = String.raw`\s*(\w+) *= *(?:'((?:\\.|[^'\\])*)'|([^${end}]*))[${end}]*`
  const matches = [...settings.matchAll(new RegExp(setting, 'gsy'))]
  // What is left over may ask for TLS.
  if (matches.map(([match]) => match).join('') !== settings) return undefined
  const parameters = new Map(
    matches.map(([, name, quoted, bare]) => [name!, (quoted ?? bare!).replaceAll('%', '%25')]),
  )
  const { host = '', port } = Object.fromEntries(parameters)
  const hosts = port === undefined ? host : `${host}:${port}`
  // A list of hosts and the directory of a socket stay parameters.
  if (!/^[\w.-]+(?::\d+)?$/.test(hosts))
    return { scheme: '', hosts: '', path: '', parameters: [...parameters] }
  const others = [...parameters].filter(([name]) => name !== 'host' && name !== 'port')
  return { scheme: '', hosts, path: '', parameters: others }
}

/** Reads a URL with any scheme, a list of URLs, a list of addresses, or the path of a socket. */
function readUrl(text: string): Source | undefined {
  const [prefix = '', scheme = /^\/(?!\/)/.test(text) ? 'unix' : ''] =
    /^(?:(?:jdbc:|r2dbc:)?([\w+-]+):(?:\/\/|(?=\/))|\/\/)/.exec(text) ?? []
  const rest = text
    .slice(prefix.length)
    .replaceAll(/\/?,https?:\/\//g, ',')
    // JDBC's users write these without percent-encoding.
    .replaceAll(/(?<=[?&](?:user|username|password)=)[^&;]+/g, 'hidden')
  try {
    const urlError = createUrlErrorFactory('')
    const { credentials, hosts, path, query } = splitServerUrl(`any://${rest}`, urlError)!
    // With an unescaped `?` in the password, the hosts and the parameters are parts of it.
    if (query?.includes('@')) return undefined
    // A parameter after a `;` would get lost, and one without a value may be part of a password.
    if (query && /;|(?:^|&)[^=&]+(?:&|$)/.test(query)) return undefined
    if (hosts !== '') parseHostList(hosts, 1, urlError)
    const parameters = (query?.split('&') ?? []).map((pair): QueryParameter => {
      const [name = '', value = ''] = pair.split(/=(.*)/s, 2)
      return [name, value]
    })
    const isTlsList = text.includes(',https://')
    return { scheme: isTlsList ? 'https' : scheme, credentials, hosts, path, parameters }
  } catch {
    // The caller shows a template instead.
    return undefined
  }
}

function formatSuggestion(source: Source, kind: ServerKind): string | undefined {
  const { hosts, path } = source
  const kept = source.parameters.filter(([name]) => isKept(name))
  if (!isPlainText(hosts + path) || !kept.every(([name]) => isNameQuotable(name))) return undefined
  if (hasForeignAddress(source, kind)) return undefined
  const location = source.scheme.endsWith('unix')
    ? locateSocket(source, kind)
    : locateHosts(source, kind)
  if (!location) return undefined
  const query = [...location.query, ...kept.map(formatParameter)].join('&')
  const base = `${location.scheme}://${formatLogin(source, kind)}${location.address}`
  return query === '' ? base : `${base}?${query}`
}

/** Whether a parameter selects the server in a way that holdfast would ignore or misread. */
function hasForeignAddress({ parameters }: Source, kind: ServerKind): boolean {
  const addresses = parameters.filter(([name]) => /^(?:host|port)$/.test(name))
  const hosts = addresses.filter(([name]) => name === 'host')
  return (
    parameters.some(([name]) => /^(?:unix_sock|localSocket|pipe|socketFactory)$/.test(name)) ||
    (kind !== 'postgres' && addresses.length > 0) ||
    hosts.length > 1 ||
    hosts.some(([, host]) => /^[\w.-]+:\d+/.test(host))
  )
}

function locateSocket({ hosts, path, parameters }: Source, kind: ServerKind): Location | undefined {
  if (hosts !== '') return undefined
  const database = findDatabase('', parameters)
  if (kind === 'redis')
    return { scheme: 'redis+unix', address: path, query: database ? [`db=${database}`] : [] }
  if (kind !== 'mysql') return undefined
  return { scheme: kind, address: `/${database ?? 'DATABASE'}`, query: [`socket=${path}`] }
}

function locateHosts(source: Source, kind: ServerKind): Location | undefined {
  const { hosts, path, parameters } = source
  const scheme = getScheme(source.scheme, kind)
  if (/^rediss?$/.test(scheme) && /:26379\b/.test(hosts))
    return { scheme: `${scheme}+sentinel`, address: `${hosts}/PRIMARY/DATABASE`, query: [] }
  if (kind !== 'redis' && kind !== 'etcd') {
    const database = findDatabase(path.slice(1), parameters) ?? 'DATABASE'
    const query = TLS_SCHEMES.test(source.scheme) ? ['ssl=true'] : []
    return { scheme, address: `${hosts}/${database}`, query }
  }
  if (hosts === '') return undefined
  if (kind === 'etcd') return path.length > 1 ? undefined : { scheme, address: hosts, query: [] }
  // In a URL for Sentinel, the name of the primary precedes the database.
  const [primary = ''] = scheme.endsWith('+sentinel') ? (/^\/[^/]*/.exec(path) ?? []) : []
  const database = findDatabase(path.slice(primary.length + 1), parameters) ?? '0'
  return {
    scheme: hosts.includes(',') && /^rediss?$/.test(scheme) ? `${scheme}+cluster` : scheme,
    address: `${hosts}${primary}${database === '0' ? '' : `/${database}`}`,
    query: [],
  }
}

function getScheme(sourceScheme: string, kind: ServerKind): string {
  if (SCHEMES_BY_KIND[kind].includes(sourceScheme)) return sourceScheme
  return TLS_SCHEMES.test(sourceScheme) && (kind === 'redis' || kind === 'etcd') ? `${kind}s` : kind
}

function formatLogin({ credentials, parameters }: Source, kind: ServerKind): string {
  const hasParameter = (names: RegExp): boolean =>
    parameters.some(([name, value]) => names.test(name) && value !== '')
  const [, user, password] = /^([^:]*):?(.*)$/s.exec(credentials ?? '')!
  const hasUser = Boolean(user) || hasParameter(USER_PARAMETERS)
  const hasPassword = Boolean(password) || hasParameter(PASSWORD_PARAMETERS)
  // `redis-cli` reads `redis://PASSWORD@host`.
  if (kind === 'redis' && (hasUser ? credentials === user && !hasPassword : hasPassword))
    return ':PASSWORD@'
  if (hasUser) return hasPassword ? 'USER:PASSWORD@' : 'USER@'
  // JDBC and PDO usually get their credentials apart from the string.
  return hasPassword || kind === 'postgres' || kind === 'mysql' ? 'USER:PASSWORD@' : ''
}

/** Tools disagree about which of two databases counts, so the user must choose. */
function findDatabase(inPath: string, parameters: readonly QueryParameter[]): string | undefined {
  const values = parameters.filter(([name]) => DATABASE_PARAMETERS.test(name))
  const [database, other] = new Set([inPath, ...values.map(([, value]) => value)].filter(Boolean))
  return other === undefined && isPlainText(database ?? '') ? database : 'DATABASE'
}

/** Whether a parameter may concern security, or where the locks are. The rest tune another tool. */
function isKept(name: string): boolean {
  if (MOVED_PARAMETERS.some((names) => names.test(name))) return false
  return (
    isPublicParameter(name) || isSecurityParameter(name) || /^(?:options$|lock|sentinel)/.test(name)
  )
}

function formatParameter([name, value]: QueryParameter): string {
  const isShown = (isPublicParameter(name) && isPlainText(value)) || /^(?:true|false)$/.test(value)
  return `${name}=${isShown ? value : 'VALUE'}`
}
