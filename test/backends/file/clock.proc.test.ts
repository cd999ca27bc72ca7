import { execFileSync } from 'node:child_process'
import { resolve } from 'node:path'
import { expect, test } from 'vitest'

test('the wall clocks of two processes of a machine differ by less than a millisecond', () => {
  const program = `
    import { createMachineClock } from ${JSON.stringify(resolve('src/backends/file/clock.ts'))}
    const clock = createMachineClock()
    const leads = []
    const until = clock.now().monotonicMs + 100
    for (let at = 0; at < until;) {
      const { wallMs, monotonicMs } = clock.now()
      at = monotonicMs
      if (at > until - 50) leads.push(wallMs - monotonicMs)
    }
    // If the process stands still between the two readings, the wall clock seems too far ahead until the next millisecond.
    console.log(leads.reduce((least, lead) => Math.min(least, lead)))`
  const args = ['--no-warnings', '--input-type=module', '-e', program]
  const [first, second] = [0, 1].map(() =>
    Number(execFileSync(process.execPath, args, { encoding: 'utf8' })),
  )
  expect(Math.abs(first! - second!)).toBeLessThan(1)
})
