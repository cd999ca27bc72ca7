import { execFileSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, test, vi } from 'vitest'
import { checkOutReleases } from './versions.ts'

/** Git's ID of `src/` in the first release. Unlike a commit's ID, it survives a filtered history. */
const BASELINE_TREE = '50955e5c330fdb1808e2b7bdfa0b5af5adea3bfb'

const git = (...args: string[]): string => execFileSync('git', args, { encoding: 'utf8' }).trim()
const hasHistory = existsSync('.git') && git('rev-parse', '--is-shallow-repository') === 'false'

describe.runIf(hasHistory).each([
  ['v99.0.0', ''],
  ['HEAD', 'HEAD'],
])('with the later release %s', (name, requestedCommit) => {
  // Vitest also runs the body of a skipped suite.
  if (!hasHistory) return
  const clone = mkdtempSync(join(tmpdir(), 'holdfast-tags-'))
  afterAll(() => rmSync(clone, { recursive: true }))
  git('clone', '--quiet', '--bare', '--shared', '.', clone)
  git('-C', clone, 'update-ref', 'refs/tags/v99.0.0', 'HEAD~')
  vi.stubEnv('GIT_DIR', clone)
  vi.stubEnv('HOLDFAST_BEFORE', requestedCommit)
  const releases = checkOutReleases()
  vi.unstubAllEnvs()

  test('the upgrade tests still run beside the first release', () => {
    expect(releases.map(([each]) => each)).toEqual(['the baseline', name])
    git('-C', releases[0]![1], '--git-dir', clone, '--work-tree', '.', 'add', 'src')
    expect(git('-C', clone, 'write-tree', '--prefix=src/')).toBe(BASELINE_TREE)
  })
})
