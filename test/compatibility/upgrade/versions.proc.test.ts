import { execFileSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, test, vi } from 'vitest'
import { checkOutFirstRelease, checkOutReleases } from './versions.ts'

// Git's IDs of `src/`. Unlike the ID of a commit, they survive a filtered history.
const FIRST_RELEASE_TREE = '50955e5c330fdb1808e2b7bdfa0b5af5adea3bfb'
const BASELINE_TREE = '231f8f523f11b6cdc3a14051b218e5b1e3c44e0e'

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
  const firstRelease = checkOutFirstRelease()
  const releases = checkOutReleases()
  vi.unstubAllEnvs()

  function hashSource(folder: string): string {
    git('-C', folder, '--git-dir', clone, '--work-tree', '.', 'add', 'src')
    return git('-C', clone, 'write-tree', '--prefix=src/')
  }

  test('the upgrade tests still run beside the baseline and the first release', () => {
    expect(releases.map(([each]) => each)).toEqual(['the baseline', name])
    expect(hashSource(releases[0]![1])).toBe(BASELINE_TREE)
    expect(hashSource(firstRelease)).toBe(FIRST_RELEASE_TREE)
  })
})
