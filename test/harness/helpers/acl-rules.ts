/** Reads the Redis permissions that the docs list. */

import { readSnippet } from '../../../tools/docs/pages.ts'

/** Returns the rules of a snippet's `ACL SETUSER` commands. */
export function readAclRules(id: string): string[] {
  const commands = [...readSnippet(id).matchAll(/^ACL SETUSER \w+ (.+)$/gm)]
  return commands.flatMap(([, rules]) => rules!.split(' '))
}
