/**
 * Replaces the placeholders of the guard's statements, on which clients disagree, and which a query
 * of several statements cannot have. Text is hex-encoded, so that no name can end its literal,
 * whatever the session's encoding and escaping rules are.
 */

import type { Statement } from './adapter.ts'

type TextFormat = 'postgres' | 'postgresParameter' | 'mysql'

/** Each returns a literal for text. */
const TEXT_FORMATS: Readonly<Record<TextFormat, (text: string) => string>> = {
  postgres: (text) => formatPostgresText(text, `'UTF8'`),
  // The server reads a parameter in the session's encoding. Otherwise, after `SET client_encoding`,
  // a name would have another row than in the check of `sqlGuard`, or of an older process.
  postgresParameter: (text) => formatPostgresText(text, 'pg_client_encoding()'),
  // The check has already encoded its names.
  mysql: (hexName) => `'${hexName}'`,
}

function formatPostgresText(text: string, encodingSql: string): string {
  return `convert_from(decode('${Buffer.from(text).toString('hex')}', 'hex'), ${encodingSql})`
}

/** The guard's statements have only text and integers, and use each of them once, in order. */
export function inlineParams(format: TextFormat, [sql, params]: Statement): string {
  const literals = params.map((each) =>
    typeof each === 'string' ? TEXT_FORMATS[format](each) : String(each),
  )
  return sql.replaceAll(/\$\d|\?/g, (placeholder) => literals.shift() ?? placeholder)
}
