import { type RunnerTestSuite, TestRunner } from 'vitest'

/**
 * Runs the `afterAll` hooks of skipped files and suites too. Vitest loads a file before it applies
 * `-t`, so the file may have started servers already. They would outlive the run, and their open
 * pipes would keep Vitest from exiting.
 */
export default class CleanupRunner extends TestRunner {
  override async onBeforeRunSuite(suite: RunnerTestSuite): Promise<void> {
    await super.onBeforeRunSuite(suite)
    if (suite.mode === 'skip' || suite.mode === 'todo') await runAfterAllHooks(suite)
  }
}

/** Keeps Vitest's order: inner suites first, and the hooks of each suite in reverse. */
async function runAfterAllHooks(suite: RunnerTestSuite): Promise<void> {
  for (const task of suite.tasks) if (task.type === 'suite') await runAfterAllHooks(task)
  // A file that failed to load has no hooks.
  const hooks = TestRunner.getSuiteHooks(suite)?.afterAll ?? []
  for (const hook of hooks.toReversed()) {
    try {
      await Reflect.apply(hook, undefined, [suite])
    } catch {
      // `beforeAll` has not run, so a hook that undoes it finds nothing to close, and may throw.
    }
  }
}
