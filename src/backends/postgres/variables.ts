/** Maps libpq's parameters to the environment variables that supply their defaults. */

/** Returns the environment variable for a URL parameter, such as `PGSSLMODE` for `sslmode`. */
export function getVariableName(parameter: string): string {
  if (parameter === 'dbname') return 'PGDATABASE'
  if (parameter === 'application_name') return 'PGAPPNAME'
  return `PG${parameter.replaceAll('_', '').toUpperCase()}`
}

/** Returns the default that the environment has for a URL parameter, unless it is empty. */
export function readVariable(parameter: string): string | undefined {
  return process.env[getVariableName(parameter)] || undefined
}
