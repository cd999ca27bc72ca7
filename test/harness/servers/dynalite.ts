/** dynalite, an open-source emulator of DynamoDB. It has no IAM, and does not delete by TTL. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import {
  CreateTableCommand,
  type CreateTableCommandInput,
  DynamoDBClient,
  type DynamoDBClientConfig,
  waitUntilTableExists,
} from '@aws-sdk/client-dynamodb'
import { killOnExit } from '../processes/kill-on-exit.ts'
import { freePort } from './free-port.ts'

const PROGRAM = join(
  import.meta.dirname,
  '../../../tools/deps/emulators/node_modules/dynalite/cli.js',
)

/** The table of docs/custom-store.md#dynamodb. */
export const LOCK_TABLE = {
  TableName: 'locks',
  BillingMode: 'PAY_PER_REQUEST',
  AttributeDefinitions: [{ AttributeName: 'id', AttributeType: 'S' }],
  KeySchema: [{ AttributeName: 'id', KeyType: 'HASH' }],
} satisfies CreateTableCommandInput

export interface Dynalite {
  readonly port: number
  /** The options of a `DynamoDBClient` for this server. */
  readonly clientConfig: DynamoDBClientConfig
  /** The same options as environment variables. */
  readonly env: NodeJS.ProcessEnv
  end(): Promise<void>
}

/** Returns whether dynalite is not installed, and prints a warning if so. */
export function isDynaliteMissing(): boolean {
  if (existsSync(PROGRAM)) return false
  console.warn('dynalite (npm run servers) is not installed: what needs it is not tested')
  return true
}

/** Starts the emulator, and creates {@link LOCK_TABLE}. */
export async function startDynalite(): Promise<Dynalite> {
  const port = await freePort()
  const args = [PROGRAM, '--host', '127.0.0.1', '--port', String(port), '--createTableMs', '0']
  const server = spawn(process.execPath, ['--no-deprecation', ...args], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  killOnExit(server)
  const exited = once(server, 'exit')
  // Its only output is a line that says that it listens.
  await Promise.race([once(server.stdout, 'data'), exited])
  if (server.exitCode !== null) throw new Error(`dynalite exited with ${server.exitCode}`)

  const endpoint = `http://127.0.0.1:${port}`
  const region = 'us-east-1'
  const credentials = { accessKeyId: 'test', secretAccessKey: 'test' }
  const clientConfig = { endpoint, region, credentials }
  const client = new DynamoDBClient(clientConfig)
  await client.send(new CreateTableCommand(LOCK_TABLE))
  const { TableName } = LOCK_TABLE
  await waitUntilTableExists({ client, minDelay: 0.05, maxWaitTime: 60 }, { TableName })
  client.destroy()
  return {
    port,
    clientConfig,
    env: {
      AWS_ENDPOINT_URL_DYNAMODB: endpoint,
      AWS_REGION: region,
      AWS_ACCESS_KEY_ID: credentials.accessKeyId,
      AWS_SECRET_ACCESS_KEY: credentials.secretAccessKey,
      AWS_PROFILE: undefined,
    },
    async end() {
      server.kill('SIGKILL')
      await exited
    },
  }
}
