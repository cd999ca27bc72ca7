import {
  type ApplicationNamespace,
  checkApplicationNamespace,
} from '../../backend-kit/application-namespace.ts'
import type { BackendDefinition, BackendSettings } from '../../backend-kit/backend-definition.ts'
import { LazyBackend } from '../../backend-kit/lazy-backend.ts'
import { diagnoseCertificateCheck } from '../../backend-kit/url/parse-url.ts'
import { ArgumentRangeError, ArgumentTypeError } from '../../errors/errors.ts'
import { describeValue } from '../../util/describe-value.ts'
import type { RedisOptions } from './backend.ts'
import { readKeyOptions } from './drivers/key-options.ts'
import type { RedisLike } from './index.ts'
import {
  MAX_REPLICAS,
  PLAIN_KEYS_ADVICE,
  isPlainKeyPattern,
  parseKeySettings,
  parseRedisUrl,
} from './url.ts'

export const REDIS: BackendDefinition = {
  kind: 'redis',
  drivers: ['ioredis', 'node-redis'],
  fromUrl(url, { log, ...settings }) {
    const options = parseOptions(settings)
    const location = { ...parseRedisUrl(url), ...options }
    const load = async () => (await import('./index.ts')).createRedisBackendFromUrl(location, log)
    const diagnostics = diagnoseCertificateCheck(
      location.skipCertificateCheck === true,
      'remove sslmode=require, and set NODE_EXTRA_CA_CERTS for a custom CA',
    )
    return new LazyBackend('redis', load, undefined, diagnostics)
  },
  fromClient(client, { log, ...settings }) {
    if (!('evalsha' in client || 'evalSha' in client)) return undefined
    const options = parseOptions(settings)
    checkApplicationNamespace('redis', findClientKeyPrefix(client), settings.prefix)
    return new LazyBackend('redis', async () =>
      (await import('./index.ts')).redis(client as RedisLike, options, log),
    )
  },
}

function findClientKeyPrefix(client: object): ApplicationNamespace | undefined {
  const { urls, clientKeyPrefix } = readKeyOptions(client)
  if (!clientKeyPrefix) return undefined
  return {
    description: `the client's keyPrefix ${describeValue(clientKeyPrefix)}`,
    hasLockNamespace: parseKeySettings(urls).keyPrefix !== undefined,
  }
}

/** Leaves out what is not set, so that the parameters of a URL apply. */
function parseOptions(settings: Omit<BackendSettings, 'log'>): RedisOptions {
  const { replicas, plainKeys, allowEviction, prefix } = settings
  checkReplicas(replicas)
  if (plainKeys !== undefined && !isPlainKeyPattern(plainKeys))
    throw new ArgumentTypeError(`plainKeys is ${describeValue(plainKeys)}; ${PLAIN_KEYS_ADVICE}`)
  return {
    prefix,
    ...(replicas !== undefined && { replicas }),
    ...(plainKeys && { plainKeys }),
    ...(allowEviction !== undefined && { allowEviction }),
  }
}

function checkReplicas(replicas = 0): void {
  if (!Number.isInteger(replicas) || replicas < 0 || replicas > MAX_REPLICAS)
    throw new ArgumentRangeError(
      `replicas is ${describeValue(replicas)}; pass an integer from 0 to ${MAX_REPLICAS}`,
    )
}
