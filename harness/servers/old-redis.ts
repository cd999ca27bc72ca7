/** Arguments that came with Redis 6.2, and their replacements for older servers. */
import { REDIS_SERVER, versionOf } from './binaries.ts'

const [major = 0, minor = 0] = (versionOf(REDIS_SERVER) ?? '').split('.').map(Number)
const IS_OLD = major < 6 || (major === 6 && minor < 2)

export const IS_BEFORE_REDIS_7: boolean = major < 7

/** Filters ACL SETUSER arguments for this server. Before 6.2, channels have no permissions. */
export function rights(words: readonly string[]): string[] {
  return words.filter((word) => !IS_OLD || !(word === 'resetchannels' || word.startsWith('&')))
}

/** Limits CLIENT PAUSE to writes. Older servers cannot, and pause reads as well. */
export const WRITES: readonly string[] = IS_OLD ? [] : ['WRITE']
