/** Describes a string that no backend takes, and finds the servers that it may be meant for. */

import type { ServerKind } from '../backend-kit/backend-definition.ts'
import { UPSTASH_ADVICE } from '../backend-kit/unsupported-clients.ts'
import { suggestUrl } from '../backend-kit/url/suggest-url.ts'
import { didYouMean } from '../util/describe-value.ts'

/** The name of each server, and what its usual port or socket looks like. */
const SERVERS: Readonly<Record<ServerKind, { title: string; address: RegExp }>> = {
  redis: { title: 'Redis', address: /:2?63(?:79|80)\b|\b(?:redis|valkey)[\w-]{0,20}\.sock/ },
  etcd: { title: 'etcd', address: /:\d?2379\b/ },
  postgres: { title: 'PostgreSQL', address: /:[56]432\b/ },
  mysql: { title: 'MySQL', address: /:3306\b|\b(?:mysqld?|mariadb)\.sock/ },
  mongodb: { title: 'MongoDB', address: /:27017\b/ },
}
const ALL_SERVERS = Object.keys(SERVERS) as ServerKind[]

/** The strings of JDBC, SQLAlchemy, PHP and libpq. Before a port, such a word is a host name. */
const NAMED_FORMS: readonly (readonly [pattern: RegExp, kind: ServerKind])[] = [
  [/^(?:jdbc:|r2dbc:|pdo[-_])?(?:postgres(?:ql)?|pgsql)(?:\+\w+)?:(?!\d)/, 'postgres'],
  [/^(?:jdbc:|r2dbc:|pdo[-_])?(?:mysql[i2]?|mariadb)(?:\+\w+)?:(?!\d)/, 'mysql'],
  [/^(?:\w+ *=.*\s)?(?:host|hostaddr|dbname|service) *=/s, 'postgres'],
]

/** The strings that name no server, and the servers whose tools take each. */
const UNNAMED_FORMS: readonly (readonly [pattern: RegExp, kinds: readonly ServerKind[]])[] = [
  // etcdctl
  [/^https?:\/\/[^/]+(?:\/?$|\/,|\/\/)/, ['etcd']],
  // ioredis and Predis
  [/^(?:unix:\/|\/[^?]*\.sock)/, ['redis', 'mysql']],
  [/^\/\/[^/]/, ['redis']],
  [/^(?:tcp|tls):\/\//, ALL_SERVERS],
  // An address without a scheme, after optional credentials.
  [/^(?:[^/@]*@)?(?:[\w.-]+|\[[\da-f:]+\]):\d+(?:$|[,/?])/i, ALL_SERVERS],
  // A host name. With capitals, it could be a token.
  [/^(?:[a-z\d_-]+(?:\.[a-z\d_-]+)+|localhost)$/, ALL_SERVERS],
]

/**
 * Returns the error message for a string whose scheme no backend has. If the string fits several
 * servers, the message has a URL for each.
 *
 * @param schemes - The schemes that the entry point takes, apart from `memory:`.
 */
export function describeUnknownUrl(url: string, schemes: readonly string[]): string {
  if (schemes.length === 0)
    return "holdfast/store got a string; pass a Store. For a URL, import connect from 'holdfast'"
  if (url.startsWith('memory:')) return 'memory: takes nothing after the colon; write memory:'
  if (/^https:\/\/[^/]+\.upstash\.io\b/.test(url)) return UPSTASH_ADVICE
  // Such as `psql 'postgres://…'`, `--endpoints=http://…`, or a line of an `.env` file.
  const [, innerScheme] = /^[\w -]{1,64}[ =]["']?([a-z+]{1,32}):\/\//.exec(url) ?? []
  if (innerScheme)
    return `there is text before the URL; write only the URL, from ${innerScheme}:// on, without quotes`
  const kinds = findServers(url)
  const suggestions = kinds
    .filter((kind) => schemes.includes(kind))
    .map((kind) => `; for ${SERVERS[kind].title}, write ${suggestUrl(url, kind)}`)
  if (suggestions.length > 0) return `the URL is not in holdfast's format${suggestions.join('')}`

  const knownSchemes = ['memory', ...schemes]
  const schemeList = `; expected one of: ${knownSchemes.map((each) => `${each}:`).join(', ')}`
  // Before the colon of `host:port` or `pass:word@host`, there is no scheme.
  const scheme = /^([a-z][a-z\d+.-]{0,31}):(?:\/\/|(?!\d)[^@]*$)/.exec(url)?.[1]
  if (scheme === undefined) return `this is not a URL${schemeList}`
  // `pgsql:` is no typo for `mysql:`.
  const correction = kinds.length === 0 ? didYouMean(scheme, knownSchemes) : ''
  return `unknown scheme ${scheme}:${correction || schemeList}`
}

/** Returns the server that a string names or whose usual address it has, or else all that fit. */
function findServers(url: string): readonly ServerKind[] {
  const [, named] = NAMED_FORMS.find(([pattern]) => pattern.test(url)) ?? []
  if (named) return [named]
  const [, kinds] = UNNAMED_FORMS.find(([pattern]) => pattern.test(url)) ?? []
  if (!kinds) return []
  const likely = ALL_SERVERS.filter((kind) => SERVERS[kind].address.test(url))
  return likely.length > 0 ? likely : kinds
}
