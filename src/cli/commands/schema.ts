/** `holdfast schema`: prints what a database needs, for people with their own migrations. */
import type { CliCommand } from '../args.ts'
import { COMMON, define } from '../args.ts'
import { usageError } from '../exit.ts'
import { print } from '../terminal.ts'

export const schema: CliCommand = define({
  takes: 'postgres|mysql',
  summary: 'print the SQL for a migration',
  about: [
    'Print the SQL that creates the schema holdfast in PostgreSQL, or the table holdfast in MySQL and MariaDB. Put it into a migration if the user of your application may not create it.',
  ],
  options: { help: COMMON.help },
  examples: [
    {
      text: 'create the schema by hand',
      line: 'holdfast schema postgres | psql postgres://localhost/app',
    },
  ],
  async start({ word }) {
    switch (word) {
      case 'postgres':
        print(1, (await import('../../backends/postgres/index.ts')).schema())
        break
      case 'mysql':
        print(1, `${(await import('../../backends/mysql/index.ts')).TABLE};`)
        break
      default:
        throw usageError(
          'unknown database; type holdfast schema postgres, or holdfast schema mysql',
        )
    }
    return { code: 0 }
  },
})
