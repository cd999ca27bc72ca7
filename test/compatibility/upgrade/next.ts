/**
 * Patches that simulate the next two versions, following CONTRIBUTING.md. The first stores an
 * additional field and reads a new format. The second writes that format.
 */
import type { Patch } from '../../simulation/mutant.ts'

/** Defines all SQL functions, with a renamed main function that reads both formats. */
const buildFunctions = (functionName: string, writtenFormat: number): string =>
  `\${buildFunctionsSql(ns, clock).replaceAll('execute_1', '${functionName}').replace('format <> 1', 'format > 2')` +
  `.replace('head = queue.head WHERE', 'head = queue.head, format = ${writtenFormat} WHERE')}`

/**
 * @param older - The functions of earlier versions, newest first. This version falls back to them
 *   if its role lacks permission to create or call its own.
 */
const postgresPatches = (
  functionName: string,
  older: readonly string[],
  writtenFormat: number,
): Patch[] => [
  {
    file: 'backends/postgres/batch.ts',
    find: '${qualifier}execute_1',
    replace: `\${qualifier}${functionName}`,
  },
  {
    file: 'backends/postgres/batch.ts',
    find: 'claim_timeout_us: toMicros(claimTimeoutMs),',
    replace: 'claim_timeout_us: toMicros(claimTimeoutMs), extensions: { colour: "red" },',
  },
  {
    file: 'backends/postgres/index.ts',
    find: 'await connection.query(prefix + buildInstallStatement(this.#schemaName))\n        return',
    replace: `let why: unknown
        try { await connection.query(prefix + buildInstallStatement(this.#schemaName)) } catch (denied) { why = denied }
        for (const name of ${JSON.stringify([functionName, ...older])})
          try { return await connection.query(sql.replace('${functionName}', name), values) } catch (other) {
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
    find: '${buildFunctionsSql(ns, clock)}`',
    replace: `\${buildFunctionsSql(ns, clock)}${buildFunctions('execute_2', 1)}${functionName === 'execute_2' ? '' : buildFunctions(functionName, writtenFormat)}\``,
  },
]

const NEW_FIELD: readonly Patch[] = [
  {
    file: 'core/wait/acquire-attempt.ts',
    find: "{ op: 'acquire', request: this.#request }",
    replace: "{ op: 'acquire', request: Object.assign(this.#request, { colour: 'red' }) }",
  },
  {
    file: 'backends/redis/queue/batch.ts',
    find: 'inbox: this.#inboxChannel })',
    replace: 'inbox: this.#inboxChannel, colour: "red" })',
  },
  {
    file: 'backends/etcd/queue/queues.ts',
    find: 'encodeRecord(record)',
    replace: 'encodeRecord({ ...record, colour: "red" })',
  },
]

/**
 * A new command that does not change the holders. Only `file:` exposes one version's commands to
 * another.
 */
const NEW_COMMAND: Patch = {
  file: 'backends/file/index.ts',
  find: 'const ops = batch.map(({ op }) => op)',
  replace: 'const ops = [...batch.map(({ op }) => op), { op: "paint", colour: "red" } as never]',
}

const READ_NEW_FORMAT: readonly Patch[] = [
  {
    file: 'backends/redis/queue/queue.lua',
    find: 'if format ~= FORMAT',
    replace: 'if format > FORMAT + 1',
  },
  {
    file: 'backends/cas/codec.ts',
    find: 'stored.format === FORMAT_VERSION',
    replace: 'stored.format! <= FORMAT_VERSION + 1',
  },
  {
    file: 'backends/etcd/queue/records.ts',
    find: 'holdfast !== RECORD_FORMAT_VERSION',
    replace: 'holdfast > RECORD_FORMAT_VERSION + 1',
  },
  {
    file: 'backends/file/log.ts',
    find: 'header.format !== LOG_FORMAT_VERSION',
    replace: 'header.format > LOG_FORMAT_VERSION + 1',
  },
]

const WRITE_NEW_FORMAT: readonly Patch[] = [
  {
    file: 'backends/redis/queue/queue.lua',
    find: 'local FORMAT = ',
    replace: 'local FORMAT = 1 + ',
  },
  {
    file: 'backends/cas/codec.ts',
    find: 'const FORMAT_VERSION = ',
    replace: 'const FORMAT_VERSION = 1 + ',
  },
  {
    file: 'backends/etcd/queue/records.ts',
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
  ...NEW_FIELD,
  NEW_COMMAND,
  ...READ_NEW_FORMAT,
  ...postgresPatches('execute_2', ['execute_1'], 1),
]
export const AFTER_NEXT: readonly Patch[] = [
  ...NEW_FIELD,
  NEW_COMMAND,
  ...READ_NEW_FORMAT,
  ...WRITE_NEW_FORMAT,
  ...postgresPatches('execute_3', ['execute_2', 'execute_1'], 2),
]
