/** Runs commands on a database as its administrator, on a new connection for each call. */

import { MongoClient } from 'mongodb'
import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { Client } from 'pg'

/** Returns the rows of the last statement. */
export async function queryPostgres(
  port: number,
  sql: string,
  database = 'postgres',
): Promise<unknown[]> {
  const client = new Client({ host: '127.0.0.1', port, user: 'test', database })
  await client.connect()
  try {
    // The driver returns an array of results if there are several statements.
    return [await client.query(sql)].flat().at(-1)!.rows
  } finally {
    await client.end()
  }
}

/** Returns the first row of the last statement. */
export async function queryMysql(
  port: number,
  ...statements: string[]
): Promise<RowDataPacket | undefined> {
  const connection = await createConnection(`mysql://root@127.0.0.1:${port}`)
  try {
    let rows: RowDataPacket[] = []
    for (const sql of statements) [rows] = await connection.query<RowDataPacket[]>(sql)
    return rows[0]
  } finally {
    await connection.end()
  }
}

export async function commandMongodb(
  port: number,
  command: object,
): Promise<Record<string, unknown>> {
  const client = new MongoClient(`mongodb://127.0.0.1:${port}/?directConnection=true`)
  try {
    return await client.db('admin').command(command)
  } finally {
    await client.close()
  }
}
