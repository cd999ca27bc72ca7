/**
 * Patches that simulate the next two versions, following CONTRIBUTING.md. The first stores an
 * additional field and reads a new format. The second writes that format.
 */

import type { Patch } from '../../simulation/mutant.ts'

/** Source code that renames the functions that read or write the format of a row. */
const renameTo = (version: number | string): string =>
  `.replaceAll(/(execute|command|poll|read_waiter|inspect)_1/g, '$1_' + ${version})`

/** Defines all SQL functions, with renamed main functions that read both formats. */
const buildFunctions = (version: number): string =>
  `\${buildFunctionsSql(ns, clock)${renameTo(version)}.replaceAll('format <> 1', 'format > 2')` +
  `.replace('head = queue.head WHERE', 'head = queue.head, format = ${version - 1} WHERE')}`

/**
 * @param versions - The versions of the new functions, newest first. A client falls back to older
 *   ones if its role lacks permission to create or call its own.
 */
const postgresPatches = (versions: readonly number[]): Patch[] => [
  {
    file: 'backends/postgres/backend.ts',
    find: 'return await connection.query(sql, values)',
    replace: `return await connection.query(sql${renameTo(versions[0]!)}, values)`,
  },
  {
    file: 'backends/postgres/batch.ts',
    find: 'claim_timeout_us: toMicros(claimTimeoutMs),',
    replace: 'claim_timeout_us: toMicros(claimTimeoutMs), extensions: { colour: "red" },',
  },
  {
    file: 'backends/postgres/backend.ts',
    find: 'await connection.query(prefix + buildInstallStatement(this.#schemaName))\n        return',
    replace: `let why: unknown
        try { await connection.query(prefix + buildInstallStatement(this.#schemaName)) } catch (denied) { why = denied }
        for (const version of ${JSON.stringify([...versions, 1])})
          try { return await connection.query(sql${renameTo('version')}, values) } catch (other) {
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
    replace: `\${buildFunctionsSql(ns, clock)}${versions.map(buildFunctions).join('')}\``,
  },
]

const NEW_FIELD: readonly Patch[] = [
  {
    file: 'core/wait/attempt.ts',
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
  file: 'backends/file/backend.ts',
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
    file: 'store/codec.ts',
    find: 'stored.format === FORMAT_VERSION',
    replace: 'stored.format! <= FORMAT_VERSION + 1',
  },
  {
    file: 'backends/etcd/queue/records.ts',
    find: 'holdfast !== RECORD_FORMAT_VERSION',
    replace: 'holdfast > RECORD_FORMAT_VERSION + 1',
  },
  {
    file: 'backends/file/segments.ts',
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
    file: 'store/codec.ts',
    find: 'const FORMAT_VERSION = ',
    replace: 'const FORMAT_VERSION = 1 + ',
  },
  {
    file: 'backends/etcd/queue/records.ts',
    find: 'const RECORD_FORMAT_VERSION = ',
    replace: 'const RECORD_FORMAT_VERSION = 1 + ',
  },
  {
    file: 'backends/file/segments.ts',
    find: 'const LOG_FORMAT_VERSION = ',
    replace: 'const LOG_FORMAT_VERSION = 1 + ',
  },
]

export const NEXT: readonly Patch[] = [
  ...NEW_FIELD,
  NEW_COMMAND,
  ...READ_NEW_FORMAT,
  ...postgresPatches([2]),
]
export const AFTER_NEXT: readonly Patch[] = [
  ...NEW_FIELD,
  NEW_COMMAND,
  ...READ_NEW_FORMAT,
  ...WRITE_NEW_FORMAT,
  ...postgresPatches([3, 2]),
]
