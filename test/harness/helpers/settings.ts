/** How much to test. `.ci/run` runs the short form of each test, and the matrix the long one. */

/** Whether to test every client, topology and fault. `npm run test:matrix` sets it. */
export const IS_MATRIX = process.env['HOLDFAST_MATRIX'] === '1'

/**
 * Whether this is `npm test`. It skips the servers that are missing, and shortens the slowest tests
 * on the others, which `npm run test:all` runs in full.
 */
export const IS_QUICK = process.env['HOLDFAST_OPTIONAL_SERVERS'] === '1'

/** Whether to run randomized tests for longer, and to include tests that take minutes. */
export const IS_LONG = process.env['HOLDFAST_LONG'] === '1'

/**
 * The seed of all randomized tests. It is fixed in `npm test` and `npm run test:all`, so that they
 * fail only on a regression. The matrix draws a new seed for each row and prints it. To set it:
 * `HOLDFAST_SEED=7 npx vitest run test/queue`.
 */
export const SEED = Number(process.env['HOLDFAST_SEED'] ?? 1)

/** The multiplier for the number of runs in randomized tests. */
export const RUN_MULTIPLIER = IS_LONG ? 10 : 1
