/** Where holdfast's tables and functions are in a PostgreSQL database, for locks and guards. */

/** The schema that belongs to holdfast alone. */
export const DEFAULT_SCHEMA = 'holdfast'

/**
 * Matches the schema names that are safe inside an SQL identifier, string or function body.
 * PostgreSQL truncates longer names, and `pg_temp` would give each connection its own locks.
 */
export const SCHEMA_NAME_RULE: { readonly pattern: RegExp; readonly description: string } = {
  pattern: /^(?!pg_)\w[\w-]{0,62}$/,
  description: '1 to 63 letters, digits, _ or -, and must not start with pg_',
}

/** An arbitrary number that an application is unlikely to use for an advisory lock. */
const SETUP_LOCK_KEY = 4_739_001_623

/** The SQL fragments that depend on the schema. */
export interface PostgresNamespace {
  /** The schema's name, as an SQL identifier. */
  readonly identifier: string
  /** Precedes the name of each table and function. */
  readonly qualifier: string
  /** The key of the advisory lock that serializes the set-up, when many clients start at once. */
  readonly setupLockKeySql: string
}

/**
 * Any schema but the default may also contain the application's tables, such as `requests`. There,
 * the name of each object starts with `holdfast_`, so that holdfast never uses or drops theirs.
 *
 * @param schemaName - Must match {@link SCHEMA_NAME_RULE}.
 */
export function getPostgresNamespace(schemaName: string): PostgresNamespace {
  if (schemaName === DEFAULT_SCHEMA)
    return { identifier: 'holdfast', qualifier: 'holdfast.', setupLockKeySql: `${SETUP_LOCK_KEY}` }
  return {
    identifier: `"${schemaName}"`,
    qualifier: `"${schemaName}".holdfast_`,
    setupLockKeySql: `hashtextextended('${schemaName}', ${SETUP_LOCK_KEY})`,
  }
}

/**
 * Returns PL/pgSQL that creates a missing schema. `IF NOT EXISTS` alone would need the permission
 * to create schemas even if this one exists.
 */
export function formatCreateSchema(schemaName: string): string {
  return `IF NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = '${schemaName}') THEN
    CREATE SCHEMA IF NOT EXISTS ${getPostgresNamespace(schemaName).identifier};
  END IF;`
}
