/** The child process of a `Runner`. Its arguments are the folder of the sources, and a flag. */

import { readFileSync } from 'node:fs'
import { setImmediate } from 'node:timers/promises'
import { registerKnobHook } from '../knob-hook.ts'
import { startCoverage } from './coverage.ts'
import type { Failure, RunnerRequest, ScheduleId, ScheduleOutcome } from './runner.ts'

/** The unit of the times in /proc. */
const TICK_MS = 10

// Ctrl-C reaches all processes, and must not look like a crash. The parent ends this one.
process.on('SIGINT', () => {})

registerKnobHook()
const [sourceDir = '', flag] = process.argv.slice(2)
// V8 only counts the blocks of code that it compiles later, so the other imports come afterwards.
const takeCoverage = flag === '--coverage' ? await startCoverage(sourceDir) : undefined
const { getServerName } = await import('../fault-effects.ts')
const { loadLibrary } = await import('../library.ts')
const { MODELS } = await import('../models.ts')
const { runPlan } = await import('../run.ts')
const library = await loadLibrary(sourceDir)

// Slow acquisitions are expected here, and no stack trace is ever read.
process.removeAllListeners('warning')
Error.stackTraceLimit = 0

let rejection: Failure | undefined
let reportedCpuMs = 0
process.on('unhandledRejection', (error) => {
  rejection ??= { checker: 'unhandled-rejection', text: String(error) }
})
process.on('disconnect', () => process.exit())
process.on('message', (request: RunnerRequest) => {
  void (request === 'coverage' ? takeCoverage!() : run(request)).then(
    (reply) => process.send!(reply),
    (error: unknown) => {
      // The state that the schedule has left behind could affect the next one.
      console.error(String(error))
      process.exit(1)
    },
  )
})
process.send!('ready')

async function run({ model, seed }: ScheduleId): Promise<ScheduleOutcome> {
  rejection = undefined
  const { plan, sizes, violations, cases, effects } = await runPlan(
    MODELS[model].generatePlan(seed),
    library,
  )
  // Node reports a rejection after the microtasks.
  await setImmediate()
  const { user, system } = process.cpuUsage()
  const cpuMs = (user + system) / 1000 + readDescendantCpuMs(process.pid) - reportedCpuMs
  reportedCpuMs += cpuMs
  return {
    violations: violations.map(({ checker, text }) => ({ checker, text })),
    cases,
    error: rejection,
    reached: { server: getServerName(plan), sizes },
    effects,
    cpuMs,
  }
}

/** Returns the CPU time of the servers that a process has started. */
function readDescendantCpuMs(pid: number): number {
  try {
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? []
    return children.map(Number).reduce((sum, child) => {
      const fields = readFileSync(`/proc/${child}/stat`, 'utf8').split(') ').at(-1)!.split(' ')
      const [userTicks = 0, systemTicks = 0] = fields.slice(11, 13).map(Number)
      return sum + (userTicks + systemTicks) * TICK_MS + readDescendantCpuMs(child)
    }, 0)
  } catch {
    // Only Linux has these files. Elsewhere, the time of the servers is left out.
    return 0
  }
}
