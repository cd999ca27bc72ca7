/** How much to test. `npm test` runs each suite and each fault once. The matrix runs more. */

/** Whether to test every client, version and topology. `npm run test:matrix` sets it. */
export const MATRIX = process.env['HOLDFAST_MATRIX'] === '1'

/** Whether to run random tests for longer, and to run tests that take minutes at all. */
export const LONG = process.env['HOLDFAST_LONG'] === '1'

/**
 * The seed of all random tests. It stays the same in `npm test` and `npm run test:all`, so that they fail only if somebody broke something.
 * The matrix draws a new one for each row, and says how to repeat it. `HOLDFAST_SEED=7 npx vitest run test/backends/engine` sets it by hand.
 */
export const SEED = Number(process.env['HOLDFAST_SEED'] ?? 1)

/** Random tests run so many times longer than in `npm test`. */
export const TIMES = LONG ? 10 : 1
