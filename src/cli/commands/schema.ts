/** `holdfast schema`: prints the SQL schema, for teams that manage their own migrations. */
import type { CliCommand } from '../args.ts'
import { COMMON_OPTIONS, defineCommand } from '../args.ts'
import { usageError } from '../exit.ts'
import { print } from '../terminal.ts'

export const schema: CliCommand = defineCommand({
  positional: 'postgres|mysql',
  summary: 'print the SQL for a migration',
  description: [
    'Print the SQL that creates the schema holdfast in PostgreSQL, or the table holdfast in MySQL and MariaDB. Add it to a migration if the database user of your application lacks the permission to create it.',
  ],
  options: { help: COMMON_OPTIONS.help },
  examples: [
    {
      text: 'create the schema manually',
      line: 'holdfast schema postgres | psql postgres://localhost/app',
    },
  ],
  async execute({ positional: database }) {
    switch (database) {
      case 'postgres':
        print(1, (await import('../../backends/postgres/index.ts')).schema())
        break
      case 'mysql':
        print(1, `${(await import('../../backends/mysql/index.ts')).CREATE_TABLE};`)
        break
      default:
        throw usageError('unknown database; run holdfast schema postgres, or holdfast schema mysql')
    }
    return { code: 0 }
  },
})
