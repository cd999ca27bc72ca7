/** Plans tests and runs them sequentially, skipping those that an earlier run completed. */

import type { TestResult } from '../report.ts'
import { wasActiveDuringFault } from './fault-effects.ts'
import { type Fault, FAULTS } from './nemesis.ts'
import { OVERLOAD } from './overload.ts'
import { type Deployment, type Environment, runTest, type TestOptions } from './run-test.ts'
import { SLOW_REPLIES } from './slow-replies.ts'

export interface VerifyOptions extends Pick<
  TestOptions,
  'seed' | 'program' | 'signal' | 'usesPorcupine' | 'saveHistory' | 'checkers'
> {
  /**
   * The approximate time for all tests together, except those of isolated faults, which end after
   * the minimum number of injections. Each test injects at least one fault.
   */
  readonly minutes: number
  /** Run a test for each fault, instead of one with all faults mixed. */
  readonly isOneTestPerFault: boolean
  /** The minimum number of injections of each fault. */
  readonly injections: number
  /** Only these faults, by name. Empty: all. */
  readonly faults: readonly string[]
  /** Reports progress. */
  readonly reporter: {
    onStart(testCase: TestCase, position: number, count: number): void
    onInjected(testCase: TestCase, injections: number): void
    onEnd(result: TestResult): void
  }
  /** Returns the result of an earlier run, if there is one. */
  readonly findResult?: ((testCase: TestCase) => TestResult | undefined) | undefined
}

export interface TestCase {
  readonly backend: string
  readonly fault: string
}

interface Plan extends TestCase {
  readonly isIsolated: boolean
  run(seconds: number): Promise<TestResult>
}

/** An `Environment` with its deployment type erased. */
export interface AnyEnvironment {
  readonly name: string
  /** All faults that can be injected in this environment. */
  readonly faults: readonly Pick<Fault, 'name' | 'description' | 'breaks' | 'isIsolated'>[]
  /** The faults whose prerequisites are not met. */
  readonly skippedFaults: readonly Pick<Fault, 'name' | 'requires'>[]
  plans(options: VerifyOptions): readonly Plan[]
}

/** Adds the common faults to an environment, and erases its deployment type. */
export function toAnyEnvironment<P extends Deployment>(
  environment: Environment<P>,
): AnyEnvironment {
  const all: readonly Fault<P>[] = [...FAULTS, SLOW_REPLIES, OVERLOAD, ...environment.faults]
  const isMet = ({ requires }: Fault<P>): boolean =>
    requires === undefined || environment.prerequisites.has(requires)
  const faults = withMixed(all.filter(isMet))
  const skippedFaults = all.filter((fault) => !isMet(fault))
  return {
    name: environment.name,
    faults,
    skippedFaults,
    plans: (options) => planTests(environment, faults, options),
  }
}

/**
 * The names of the two tests that mix faults at random: those that break no assumption, and those
 * that do.
 */
const MIXED: readonly [string, string] = ['mixed', 'mixed-broken']
/** A test's overhead: startup, warm-up, shutdown and the check for leftover requests. */
const OVERHEAD_SECONDS = 8
/** How often an isolated fault is repeated if it had no effect. */
const EXTRA_INJECTIONS = 2

/** @returns The completed tests. No new test starts after `signal` has aborted. */
export async function verify(
  environments: readonly AnyEnvironment[],
  options: VerifyOptions,
): Promise<TestResult[]> {
  const plans = environments.flatMap((environment) => environment.plans(options))
  const timedCount = plans.filter(({ isIsolated }) => !isIsolated).length
  const seconds = Math.max(1, (options.minutes * 60) / Math.max(1, timedCount) - OVERHEAD_SECONDS)
  const results: TestResult[] = []
  for (const [index, plan] of plans.entries()) {
    const before = options.findResult?.(plan)
    if (!before && options.signal?.aborted) break
    options.reporter.onStart(plan, index + 1, plans.length)
    const result = before ?? (await plan.run(plan.isIsolated ? 0 : seconds))
    options.reporter.onEnd(result)
    results.push(result)
  }
  return results
}

function withMixed<P extends Deployment>(all: readonly Fault<P>[]): readonly Fault<P>[] {
  const kept = all.filter(({ breaks, isIsolated }) => breaks === undefined && !isIsolated)
  const broken = all.filter(({ breaks }) => breaks !== undefined)
  return [...all, ...mixed(MIXED[0], kept), ...mixed(MIXED[1], broken)]
}

function planTests<P extends Deployment>(
  environment: Environment<P>,
  all: readonly Fault<P>[],
  options: VerifyOptions,
): Plan[] {
  const {
    isOneTestPerFault,
    faults,
    reporter,
    minutes: _minutes,
    findResult: _findResult,
    ...rest
  } = options
  const isMixed = ({ name }: Fault<P>): boolean => MIXED.includes(name)
  const chosen = all.filter((fault) =>
    faults.length > 0
      ? faults.includes(fault.name)
      : fault.isIsolated || isMixed(fault) !== isOneTestPerFault,
  )
  return chosen.map((fault) => {
    const testCase = { backend: environment.name, fault: fault.name }
    const progress = (count: number): void => reporter.onInjected(testCase, count)
    const { isIsolated = false } = fault
    const maxInjections = options.injections + (isIsolated ? EXTRA_INJECTIONS : 0)
    return {
      ...testCase,
      isIsolated,
      run: (seconds) => runTest(environment, fault, { ...rest, seconds, maxInjections, progress }),
    }
  })
}

/** Creates a fault that injects each of `faults` in random order, and then repeats. */
function mixed<P>(name: string, faults: readonly Fault<P>[]): Fault<P>[] {
  if (faults.length === 0) return []
  const left: Fault<P>[] = []
  const breaks = [...new Set(faults.flatMap(({ breaks }) => breaks ?? []))]
  return [
    {
      name,
      description: 'a random sequence of faults',
      ...(breaks.length === 0 ? {} : { breaks: breaks.join('; or ') }),
      // Only the small disk must exist from the start. Other prerequisites are set up per worker.
      requires: faults.find(({ requires }) => requires === 'small disk')?.requires,
      inject: (context) => {
        if (left.length === 0) left.push(...faults)
        const [next] = left.splice(Math.floor(left.length * context.random()), 1)
        return next!.inject(context)
      },
      hasEffect: (history) =>
        faults.some(({ hasEffect = wasActiveDuringFault }) => hasEffect(history)),
    },
  ]
}
