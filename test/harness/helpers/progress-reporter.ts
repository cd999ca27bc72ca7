/**
 * A Vitest reporter for runs of many files, beside `minimal`, which prints only failures. It shows
 * the progress and the reasons for skipped tests, and records the time of each file.
 */

import { writeFileSync } from 'node:fs'
import type { UserConsoleLog } from 'vitest'
import type { Reporter, TestModule, TestSpecification } from 'vitest/node'

const PROGRESS_INTERVAL_MS = 30_000

export default class ProgressReporter implements Reporter {
  readonly #notices = new Set<string>()
  #finishedCount = 0
  #timer: NodeJS.Timeout | undefined
  #label = ''

  onTestRunStart(files: readonly TestSpecification[]): void {
    const startedAt = performance.now()
    this.#label = [...new Set(files.map(({ project }) => project.name))].sort().join('+')
    this.#timer = setInterval(() => {
      const seconds = Math.round((performance.now() - startedAt) / 1000)
      console.log(`${this.#label}: ${this.#finishedCount} of ${files.length} files in ${seconds} s`)
    }, PROGRESS_INTERVAL_MS)
  }

  onUserConsoleLog({ type, content }: UserConsoleLog): void {
    if (type === 'stderr') this.#notices.add(content.trim())
  }

  onTestModuleEnd(): void {
    this.#finishedCount += 1
  }

  onTestRunEnd(modules: readonly TestModule[]): void {
    clearInterval(this.#timer)
    if (modules.length === 0) return
    const notes = modules
      .flatMap((module) => [...module.children.allTests('skipped')])
      .map((test) => test.result())
      .flatMap((result) => (result.state === 'skipped' && result.note) || [])
    for (const notice of new Set([...this.#notices, ...notes])) console.log(notice)
    const times = modules
      .map((module) => ({ path: module.relativeModuleId, seconds: getSeconds(module) }))
      .sort((one, other) => other.seconds - one.seconds)
    const file = `test-times.${this.#label}.log`
    writeFileSync(
      file,
      times.map(({ seconds, path }) => `${seconds.toFixed(1)}\t${path}\n`).join(''),
    )
    console.log(`The seconds of each file are in ${file}`)
  }
}

/** Includes the file's imports and top-level code, which often starts a server. */
function getSeconds(module: TestModule): number {
  const { collectDuration, duration } = module.diagnostic()
  return (collectDuration + duration) / 1000
}
