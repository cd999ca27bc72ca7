/** `holdfast schema`: prints the SQL schema, for teams that manage their own migrations. */

import { DEFAULT_TABLE, parseMysqlUrl } from '../../backends/mysql/url.ts'
import { type CliCommand, COMMON_OPTIONS, defineCommand } from '../args.ts'
import { usageError } from '../exit.ts'
import { printOrThrow } from '../output.ts'

export const schema: CliCommand = defineCommand({
  positional: 'postgres|mysql',
  summary: 'print the SQL for a migration',
  description: [
    'Print the SQL that creates the schema holdfast in PostgreSQL, or the table holdfast in MySQL and MariaDB. Add it to a migration if the database user of your application lacks the permission to create it.',
  ],
  options: {
    url: {
      value: 'URL',
      help: 'backend URL, for its lockSchema or lockTable; default: HOLDFAST_URL',
    },
    help: COMMON_OPTIONS.help,
  },
  examples: [
    {
      text: 'create the schema manually',
      line: 'holdfast schema postgres | psql postgres://localhost/app',
    },
  ],
  async execute({ positional: database, values: { url = process.env['HOLDFAST_URL'] } }) {
    if (database !== 'postgres' && database !== 'mysql')
      throw usageError('unknown database; run holdfast schema postgres, or holdfast schema mysql')
    const { createBackendForUrl } = await import('../../connect/connect.ts')
    const kind = url === undefined ? database : createBackendForUrl(url).kind
    if (kind !== database)
      throw usageError(`the URL is for ${kind}; set --url or HOLDFAST_URL to a ${database}:// URL`)
    printOrThrow(await (database === 'postgres' ? formatPostgresSql(url) : formatMysqlSql(url)))
    return { code: 0 }
  },
})

async function formatPostgresSql(url = ''): Promise<string> {
  const { findSchemaName } = await import('../../backends/postgres/url.ts')
  const { buildMigration, DEFAULT_SCHEMA } = await import('../../backends/postgres/index.ts')
  return buildMigration(findSchemaName(url) ?? DEFAULT_SCHEMA)
}

async function formatMysqlSql(url: string | undefined): Promise<string> {
  const { formatCreateTable } = await import('../../backends/mysql/index.ts')
  const tableName = url === undefined ? undefined : parseMysqlUrl(url).tableName
  return `${formatCreateTable(tableName ?? DEFAULT_TABLE)};`
}
