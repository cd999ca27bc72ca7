/**
 * Ends a run on a plain line, `N passed, N failed`, for people and scripts that read only the last one. Above it stands a line for
 * each failure, `FAILED where: why`, so that the end of a long log says enough.
 *
 * A test that failed counts, and so does a failure outside of any test: a file that does not load, a hook, an unhandled rejection.
 * Whenever vitest calls the run failed, the second number is at least 1.
 */
import { stripVTControlCharacters } from 'node:util'
import type { Reporter, TestModule } from 'vitest/node'

type Outcome = 'passed' | 'interrupted' | 'failed'
type Failure = { readonly message: string }

export default class ClosingLine implements Reporter {
  onTestRunEnd(
    modules: readonly TestModule[],
    unhandled: readonly Failure[],
    outcome: Outcome,
  ): void {
    process.stdout.write(`\n${closingLines(modules, unhandled, outcome).join('\n')}\n`)
  }
}

function closingLines(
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
        line(`${test.module.relativeModuleId} > ${test.fullName}`, test.result().errors?.[0]),
      ),
    ...modules.flatMap((module) => [
      ...module.errors().map((error) => line(module.relativeModuleId, error)),
      ...[...module.children.allSuites()].flatMap((suite) =>
        suite
          .errors()
          .map((error) => line(`${module.relativeModuleId} > ${suite.fullName}`, error)),
      ),
    ]),
    ...unhandled.map((error) => line('outside of any test', error)),
  ]
  if (outcome !== 'passed' && failures.length === 0) failures.push(line(`the run was ${outcome}`))
  return [...failures, `${passed} passed, ${failures.length} failed`]
}

function line(where: string, { message }: Failure = { message: 'no error was given' }): string {
  const [why = ''] = stripVTControlCharacters(message).split('\n')
  return `FAILED ${where}: ${why.slice(0, 300)}`
}
