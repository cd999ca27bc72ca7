/** Reads the advice of an error or a diagnosis, and checks that locks work once it is followed. */

import { exec } from 'node:child_process'
import { delimiter, dirname } from 'node:path'
import { promisify } from 'node:util'
import { expect } from 'vitest'
import type { Locks, Target } from '../../../src/index.ts'
import { connect } from '../../harness/connect.ts'
import { ETCDCTL } from '../../harness/servers/binaries.ts'

const LONG_TIMEOUT_MS = 20_000

/** Calls `use` with a new client, and closes that client afterwards. */
export async function withLocks<T>(
  target: Target,
  use: (locks: Locks) => Promise<T>,
  requestTimeoutMs = LONG_TIMEOUT_MS,
): Promise<T> {
  const locks = connect(target, { requestTimeoutMs, logger: { warn() {}, debug() {} } })
  try {
    return await use(locks)
  } finally {
    await locks.close()
  }
}

/**
 * Returns the error message of a failed acquisition, which must contain `expected`.
 *
 * A client retries a transient error until its request timeout. So the timeout starts short, and
 * doubles if a busy machine has not replied in time.
 */
export async function readError(
  target: Target,
  expected: string,
  name = 'a',
  firstTimeoutMs = 500,
): Promise<string> {
  let message = ''
  const tryLock = (locks: Locks): Promise<string> =>
    locks.run(name, { wait: 0 }, () => 'the lock was granted').catch(String)
  for (let timeoutMs = firstTimeoutMs; timeoutMs <= LONG_TIMEOUT_MS; timeoutMs *= 2) {
    message = await withLocks(target, tryLock, timeoutMs)
    if (message.includes(expected)) break
  }
  expect(message).toContain(expected)
  return message
}

/** Returns the warnings and errors that `holdfast doctor` prints, one on each line. */
export async function readFindings(target: Target): Promise<string> {
  const findings = await withLocks(target, (locks) => locks.admin.diagnose())
  const problems = findings.filter(({ severity }) => severity !== 'ok')
  return problems.map(({ message }) => message).join('\n')
}

/** Returns the first warning or error of `holdfast doctor` that contains `expected`. */
export async function readFinding(target: Target, expected: string): Promise<string> {
  const findings = await readFindings(target)
  expect(findings).toContain(expected)
  return findings.split('\n').find((message) => message.includes(expected))!
}

export async function expectLock(target: Target, name = 'a'): Promise<void> {
  const result = await withLocks(target, (locks) => locks.run(name, { wait: '20s' }, () => 'ran'))
  expect(result).toBe('ran')
}

/** Expects that a lock works, and that `holdfast doctor` no longer reports `problem`. */
export async function expectFixed(target: Target, problem: string): Promise<void> {
  await expectLock(target)
  expect(await readFindings(target)).not.toContain(problem)
}

/** Returns the commands that a message quotes in backticks. There must be at least one. */
export function getCommands(message: string): string[] {
  expect(message).toMatch(/`.+`/)
  return Array.from(message.matchAll(/`([^`]+)`/g), ([, command]) => command!)
}

/** Returns the first group of `pattern`, which must match the message. */
export function extract(message: string, pattern: RegExp): string {
  expect(message).toMatch(pattern)
  return pattern.exec(message)![1]!
}

/** Runs a shell command in which `etcdctl` reaches these endpoints, and returns its output. */
export async function runEtcdctlCommand(
  command: string,
  endpoints: readonly string[],
): Promise<string> {
  const env = {
    ...process.env,
    PATH: `${dirname(ETCDCTL)}${delimiter}${process.env['PATH']}`,
    ETCDCTL_ENDPOINTS: endpoints.join(),
  }
  return (await promisify(exec)(command, { env })).stdout
}
