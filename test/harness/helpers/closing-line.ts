/**
 * A Vitest reporter that ends a run with `N passed, N failed`, preceded by one line `FAILED where:
 * why` for each failure, so that the tail of a long log is sufficient.
 *
 * Failures outside of tests count too: a file that does not load, a hook, an unhandled rejection.
 * Whenever Vitest reports a failed run, the failure count is at least 1.
 */

import { stripVTControlCharacters } from 'node:util'
import type { Reporter, TestModule } from 'vitest/node'

type Outcome = 'passed' | 'interrupted' | 'failed'
type Failure = { readonly message: string }

export default class SummaryReporter implements Reporter {
  onTestRunEnd(
    modules: readonly TestModule[],
    unhandled: readonly Failure[],
    outcome: Outcome,
  ): void {
    process.stdout.write(`\n${formatSummary(modules, unhandled, outcome).join('\n')}\n`)
  }
}

function formatSummary(
  modules: readonly TestModule[],
  unhandled: readonly Failure[],
  outcome: Outcome,
): string[] {
  const tests = modules.flatMap((module) => [...module.children.allTests()])
  const passed = tests.filter((test) => test.result().state === 'passed').length
  const failures = [
    ...tests
      .filter((test) => test.result().state === 'failed')
      .map((test) =>
        formatFailure(
          `${test.module.relativeModuleId} > ${test.fullName}`,
          test.result().errors?.[0],
        ),
      ),
    ...modules.flatMap((module) => [
      ...module.errors().map((error) => formatFailure(module.relativeModuleId, error)),
      ...[...module.children.allSuites()].flatMap((suite) =>
        suite
          .errors()
          .map((error) => formatFailure(`${module.relativeModuleId} > ${suite.fullName}`, error)),
      ),
    ]),
    ...unhandled.map((error) => formatFailure('outside of any test', error)),
  ]
  if (outcome !== 'passed' && failures.length === 0)
    failures.push(formatFailure(`the run was ${outcome}`))
  return [...failures, `${passed} passed, ${failures.length} failed`]
}

function formatFailure(
  location: string,
  { message }: Failure = { message: 'no error was given' },
): string {
  const [reason = ''] = stripVTControlCharacters(message).split('\n')
  return `FAILED ${location}: ${reason.slice(0, 300)}`
}
