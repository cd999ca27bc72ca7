/** A MariaDB server with an empty database. */

import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { DatabaseServer, MARIADB, type ServerSpec } from './database.ts'

export async function startMariadb(
  spec: ServerSpec = MARIADB,
): Promise<{ readonly server: DatabaseServer; readonly url: string }> {
  const server = await DatabaseServer.start(spec)
  const address = `mysql://test@127.0.0.1:${server.port}`
  const connection = await createConnection(address)
  await connection.query('CREATE DATABASE shop')
  // Flush the files from the first start. If the server crashes before that, it cannot restart.
  await connection.query(
    'SET GLOBAL innodb_max_dirty_pages_pct_lwm = 0, GLOBAL innodb_max_dirty_pages_pct = 0',
  )
  for (let dirty = 1; dirty > 0;) {
    const [[row]] = await connection.query<RowDataPacket[]>(
      "SHOW STATUS LIKE 'Innodb_buffer_pool_pages_dirty'",
    )
    dirty = Number(row!['Value'])
  }
  await connection.end()
  return { server, url: `${address}/shop` }
}
