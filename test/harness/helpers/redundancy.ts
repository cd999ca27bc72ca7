import { expect, vi } from 'vitest'
import type { Locks } from '../../../src/index.ts'

/**
 * Waits until `doctor` warns about exactly these groups of members, and reports no error.
 *
 * @param groups - The counts in each warning, such as `sentinels: 2 available, 2 needed`.
 */
export async function expectNoSpare(locks: Locks, ...groups: string[]): Promise<void> {
  await vi.waitFor(
    async () => {
      const findings = (await locks.admin.diagnose()).filter(
        ({ check, severity }) => check === 'redundancy' || severity === 'error',
      )
      expect(findings).toMatchObject(
        groups.map((counts) => ({
          severity: 'warning',
          message: expect.stringContaining(`locks stop if one member is lost (${counts}); `),
        })),
      )
    },
    { timeout: 30_000, interval: 200 },
  )
}
