/** What a dialect needs to begin a guarded transaction, and what it leaves to do at the end. */

export interface SessionPlan {
  /** See `Adapter.isBare`. */
  readonly isBare: boolean
  /** As in SQL, such as `READ COMMITTED`. */
  readonly isolationLevel: string | undefined
  readonly idleTimeoutMs: number
  /** Whether a statement of the function may still arrive while the transaction ends. */
  readonly expectsLateStatements: boolean
}

/** The statements that end a transaction, and restore the settings of its session. */
export interface Ending {
  /** The guard's own commit, unless that of the client is sufficient. */
  readonly commitSql?: string
  readonly restoreSqls?: readonly string[]
}
