/** Observes a MySQL server through an administrator's connection. */

import type { Connection, RowDataPacket } from 'mysql2/promise'

/** Counts the running statements on the table of the locks whose state is `LIKE` the pattern. */
export async function countStatements(admin: Connection, statePattern = '%'): Promise<number> {
  const [rows] = await admin.query<RowDataPacket[]>(
    `SELECT id FROM information_schema.processlist
      WHERE id <> CONNECTION_ID() AND info LIKE '%holdfast%' AND coalesce(state, '') LIKE ?`,
    [statePattern],
  )
  return rows.length
}

export async function readStatus(admin: Connection, name: string): Promise<number> {
  const [[row]] = await admin.query<RowDataPacket[]>('SHOW GLOBAL STATUS LIKE ?', [name])
  return Number(row!['Value'])
}
