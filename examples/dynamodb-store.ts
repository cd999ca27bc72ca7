/**
 * A holdfast store on a DynamoDB table. Copy this file into your project.
 *
 * It has run only on the emulator dynalite, never on AWS. Mutual exclusion depends on the accuracy
 * of DynamoDB's `Date` header. docs/custom-store.md has the table, the IAM policy and the limits.
 */
import {
  GetItemCommand,
  PutItemCommand,
  type DynamoDBClient,
  type DynamoDBServiceException,
} from '@aws-sdk/client-dynamodb'
import { BackendError, type Store } from 'holdfast/store'

/** By default, the SDK waits forever, so dead connections would fill the client's pool. */
const REQUEST_TIMEOUT_MS = 5000

/**
 * Creates a store for `connect()` from `holdfast/store`.
 *
 * @param client - Your client, with any retry settings. The store neither changes nor destroys it.
 * @param tableName - A table with the string partition key `id`, and TTL enabled on `deleteAt`.
 */
export function createDynamoStore(client: DynamoDBClient, tableName: string): Store {
  return {
    kind: 'dynamodb',
    // One second because the header has whole seconds, and one for the skew between AWS's servers.
    maxClockSkewMs: 2000,
    // Each poll is a billed read.
    minPollIntervalMs: 250,

    async read(name) {
      const command = new GetItemCommand({
        TableName: tableName,
        Key: { id: { S: name } },
        ConsistentRead: true,
      })
      // Leases expire by the `Date` header. By local clocks, skew could cause two holders.
      let nowMs = NaN
      command.middlewareStack.add(
        (next) => async (args) => {
          const result = await next(args)
          const { headers } = result.response as { headers: Record<string, string> }
          nowMs = Date.parse(headers['date'] ?? '')
          return result
        },
        { step: 'deserialize' },
      )
      const { Item } = await client
        .send(command, { abortSignal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) })
        .catch((error: Error) => Promise.reject(toBackendError(error, tableName)))
      if (Number.isNaN(nowMs)) {
        const message = 'dynamodb: a reply has no Date header. Check whether a proxy removes it.'
        throw new BackendError('INVALID_CONFIG', message)
      }
      return { version: Item?.['version']?.S ?? '', value: Item?.['queue']?.S ?? '', nowMs }
    },

    async compareAndSet({ name, expectedVersion, version, value, deleteAt }) {
      // The SDK resends a write whose reply was lost. Accept its version, to be idempotent.
      const condition = 'version IN (:expected, :new)'
      const command = new PutItemCommand({
        TableName: tableName,
        Item: {
          id: { S: name },
          version: { S: version },
          queue: { S: value },
          deleteAt: { N: String(Math.ceil(deleteAt / 1000)) },
        },
        ConditionExpression:
          expectedVersion === '' ? `attribute_not_exists(id) OR ${condition}` : condition,
        ExpressionAttributeValues: { ':expected': { S: expectedVersion }, ':new': { S: version } },
      })
      try {
        await client.send(command, { abortSignal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) })
        return true
      } catch (caught) {
        const error = caught as DynamoDBServiceException
        // If a resend conflicts, the first attempt may have succeeded before another client wrote.
        // The outcome is then unknown, which a store must report as an error.
        const isConflict = error.name === 'ConditionalCheckFailedException'
        if (isConflict && error.$metadata.attempts === 1) return false
        throw toBackendError(error, tableName)
      }
    },
  }
}

/** Classifies an error of the SDK. holdfast retries `UNAVAILABLE` and `STORE_FULL`. */
function toBackendError(cause: Error, tableName: string): BackendError {
  const create = (code: BackendError['code'], advice = ''): BackendError => {
    const message = `dynamodb: table '${tableName}': ${cause.name} (${cause.message}). ${advice}`
    return new BackendError(code, message.trimEnd(), { cause })
  }
  if (cause.message === 'Region is missing') return create('INVALID_CONFIG', 'Set AWS_REGION.')
  switch (cause.name) {
    case 'AccessDeniedException':
      return create('PERMISSION_DENIED', 'Allow dynamodb:GetItem and dynamodb:PutItem on it.')
    case 'CredentialsProviderError':
    case 'MissingAuthenticationTokenException':
    case 'UnrecognizedClientException':
      return create('PERMISSION_DENIED', "Check the client's credentials.")
    case 'ResourceNotFoundException':
      return create('INVALID_CONFIG', "Create the table, or check the client's region.")
    case 'ValidationException':
      return /item size/i.test(cause.message)
        ? create('STORE_FULL', "The lock's queue exceeds 400 kB. Reduce its waiters.")
        : create('INVALID_CONFIG', "The table's only key must be the string 'id'.")
    default:
      return create('UNAVAILABLE')
  }
}
