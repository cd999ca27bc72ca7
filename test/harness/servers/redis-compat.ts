/** Arguments that came with Redis 6.2, and their replacements for older servers. */

import { REDIS_SERVER, versionOf } from './binaries.ts'

const [major = 0, minor = 0] = (versionOf(REDIS_SERVER) ?? '').split('.').map(Number)
const IS_OLD = major < 6 || (major === 6 && minor < 2)

export const IS_BEFORE_REDIS_7: boolean = major < 7

/** Filters ACL SETUSER arguments for this server. Before 6.2, channels have no permissions. */
export function filterAclRules(rules: readonly string[]): string[] {
  return rules.filter((arg) => !IS_OLD || !(arg === 'resetchannels' || arg.startsWith('&')))
}

/** Limits CLIENT PAUSE to writes. Older servers cannot, and pause reads as well. */
export const PAUSE_WRITES_ARGS: readonly string[] = IS_OLD ? [] : ['WRITE']
