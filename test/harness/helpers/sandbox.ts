/**
 * Imitates the Linux sandboxes of coding agents with seccomp filters that return EPERM.
 *
 * - Codex: a program can create a Unix socket, but cannot bind or connect it.
 * - Claude Code: a program cannot create a Unix socket, and has its own network namespace.
 */

import { spawnSync } from 'node:child_process'
import type { TestContext } from 'vitest'
import { requireNamespaces } from './namespaces.ts'

const SECCOMP_SCRIPT = `
import ctypes, os, struct, sys
kind, *command = sys.argv[1:]
BIND_AND_SO_ON = [42, 43, 44, 48, 49, 50, 51, 52, 55, 54, 288, 299, 307, 101]
SOCKET, LOAD, IF, RETURN, REFUSE, ALLOW = 41, 0x20, 0x15, 0x06, 0x00050001, 0x7fff0000
rules = [(LOAD, 0, 0, 0)]
if kind == 'codex':
  for number in BIND_AND_SO_ON: rules += [(IF, 0, 1, number), (RETURN, 0, 0, REFUSE)]
  rules += [(IF, 1, 0, SOCKET), (RETURN, 0, 0, ALLOW), (LOAD, 0, 0, 16), (IF, 1, 0, 1), (RETURN, 0, 0, REFUSE)]
else:
  rules += [(IF, 1, 0, SOCKET), (RETURN, 0, 0, ALLOW), (LOAD, 0, 0, 16), (IF, 0, 1, 1), (RETURN, 0, 0, REFUSE)]
rules += [(RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *rule) for rule in rules))
program = ctypes.create_string_buffer(struct.pack('HP', len(rules), ctypes.addressof(code)))
libc = ctypes.CDLL(None, use_errno=True)
if libc.prctl(38, 1, 0, 0, 0) or libc.prctl(22, 2, program, 0, 0): sys.exit(125)
os.execvp(command[0], command)`

export type Sandbox = 'codex' | 'claude'

/** Returns the command prefix that runs a program in the sandbox. Skips the test if unsupported. */
export function requireSandbox(skip: TestContext['skip'], kind: Sandbox): [string, ...string[]] {
  const seccompArgs = ['-c', SECCOMP_SCRIPT, kind]
  const isLinuxX64 = process.platform === 'linux' && process.arch === 'x64'
  skip(
    !isLinuxX64 || spawnSync('python3', [...seccompArgs, 'true']).status !== 0,
    'a sandbox needs Linux on x64, Python, and the right to install a seccomp filter',
  )
  // Node uses sockets for a child's stdio, and the Codex filter blocks them. Use pipes instead.
  return kind === 'codex'
    ? ['sh', '-c', 'cat | "$0" "$@" | cat', 'python3', ...seccompArgs]
    : [...requireNamespaces(skip, ['--net']), 'python3', ...seccompArgs]
}
