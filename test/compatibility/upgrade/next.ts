/**
 * Patches that simulate the next two versions, following CONTRIBUTING.md. The first stores an
 * additional field and reads a new format. The second writes that format.
 */
import type { Patch } from '../../simulation/mutant.ts'

/** Defines all SQL functions, with a renamed main function that reads both formats. */
const functions = (own: string, writes: number): string =>
  `\${buildFunctionsSql(clock).replaceAll('execute_1', '${own}').replace('format <> 1', 'format > 2')` +
  `.replace('head = queue.head WHERE', 'head = queue.head, format = ${writes} WHERE')}`

/**
 * @param older - The functions of earlier versions, newest first. This version falls back to them
 *   if its role lacks permission to create or call its own.
 */
const postgres = (own: string, older: readonly string[], writes: number): Patch[] => [
  {
    file: 'backends/postgres/batch.ts',
    find: 'SELECT holdfast.execute_1',
    replace: `SELECT holdfast.${own}`,
  },
  {
    file: 'backends/postgres/batch.ts',
    find: 'claim_timeout_us: toMicros(claimTimeoutMs),',
    replace: 'claim_timeout_us: toMicros(claimTimeoutMs), extensions: { colour: "red" },',
  },
  {
    file: 'backends/postgres/index.ts',
    find: 'await connection.query(prefix + buildInstallStatement())\n        return',
    replace: `let why: unknown
        try { await connection.query(prefix + buildInstallStatement()) } catch (denied) { why = denied }
        for (const name of ${JSON.stringify([own, ...older])})
          try { return await connection.query(sql.replace('${own}', name), values) } catch (other) {
            if (!isSchemaMissing(other)) throw other
            why ??= other
          }
        throw why
        return`,
  },
  // The role may lack permission to call a function.
  { file: 'backends/postgres/errors.ts', find: '42(?!501)', replace: '42' },
  // Keep the previous version's functions, to allow a rollback.
  {
    file: 'backends/postgres/schema.ts',
    find: '${buildFunctionsSql(clock)}`',
    replace: `\${buildFunctionsSql(clock)}${functions('execute_2', 1)}${own === 'execute_2' ? '' : functions(own, writes)}\``,
  },
]

const field: readonly Patch[] = [
  {
    file: 'core/wait/acquire-attempt.ts',
    find: "{ op: 'acquire', request: this.#request }",
    replace: "{ op: 'acquire', request: Object.assign(this.#request, { colour: 'red' }) }",
  },
  {
    file: 'backends/redis/batch.ts',
    find: 'inbox: this.#inboxChannel })',
    replace: 'inbox: this.#inboxChannel, colour: "red" })',
  },
  {
    file: 'backends/etcd/queues.ts',
    find: 'encodeRecord(record)',
    replace: 'encodeRecord({ ...record, colour: "red" })',
  },
]

/**
 * A new command that does not change the holders. Only `file:` exposes one version's commands to
 * another.
 */
const command: Patch = {
  file: 'backends/file/index.ts',
  find: 'const ops = batch.map(({ op }) => op)',
  replace: 'const ops = [...batch.map(({ op }) => op), { op: "paint", colour: "red" } as never]',
}

const reads: readonly Patch[] = [
  {
    file: 'backends/redis/queue.lua',
    find: 'if format ~= FORMAT',
    replace: 'if format > FORMAT + 1',
  },
  {
    file: 'backends/cas/codec.ts',
    find: 'stored.format === FORMAT_VERSION',
    replace: 'stored.format! <= FORMAT_VERSION + 1',
  },
  {
    file: 'backends/etcd/records.ts',
    find: 'holdfast !== RECORD_FORMAT_VERSION',
    replace: 'holdfast > RECORD_FORMAT_VERSION + 1',
  },
  {
    file: 'backends/file/log.ts',
    find: 'header.format !== LOG_FORMAT_VERSION',
    replace: 'header.format > LOG_FORMAT_VERSION + 1',
  },
]

const writes: readonly Patch[] = [
  { file: 'backends/redis/queue.lua', find: 'local FORMAT = ', replace: 'local FORMAT = 1 + ' },
  {
    file: 'backends/cas/codec.ts',
    find: 'const FORMAT_VERSION = ',
    replace: 'const FORMAT_VERSION = 1 + ',
  },
  {
    file: 'backends/etcd/records.ts',
    find: 'const RECORD_FORMAT_VERSION = ',
    replace: 'const RECORD_FORMAT_VERSION = 1 + ',
  },
  {
    file: 'backends/file/log.ts',
    find: 'const LOG_FORMAT_VERSION = ',
    replace: 'const LOG_FORMAT_VERSION = 1 + ',
  },
]

export const NEXT: readonly Patch[] = [
  ...field,
  command,
  ...reads,
  ...postgres('execute_2', ['execute_1'], 1),
]
export const AFTER_NEXT: readonly Patch[] = [
  ...field,
  command,
  ...reads,
  ...writes,
  ...postgres('execute_3', ['execute_2', 'execute_1'], 2),
]
