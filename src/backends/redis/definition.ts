import type { Backend, Command, CommandResult, Diagnostic } from '../../contract.ts'
import { ArgumentRangeError, ArgumentTypeError, BackendError } from '../../errors.ts'
import { describeValue } from '../../util/format.ts'
import type { ApplicationNamespace } from '../shared/application-namespace.ts'
import { checkApplicationNamespace } from '../shared/application-namespace.ts'
import type { BackendDefinition, BackendSettings } from '../shared/backend-definition.ts'
import { LazyBackend } from '../shared/lazy.ts'
import { diagnoseCertificateCheck } from '../shared/parse-url.ts'
import { suggestUrl } from '../shared/suggest-url.ts'
import { readKeyOptions } from './drivers/key-options.ts'
import type { RedisLike, RedisOptions } from './index.ts'
import {
  MAX_REPLICAS,
  PLAIN_KEYS_ADVICE,
  isPlainKeyPattern,
  parseKeySettings,
  parseRedisUrl,
} from './url.ts'

const LOGIN_ERROR = /\b(?:WRONGPASS|NOAUTH)\b/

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
    if (location.username !== undefined && location.password === undefined)
      return new PasswordlessBackend(url, load, diagnostics)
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

/**
 * The backend for `redis://NAME@host`. The drivers take the name for a user without a password, and
 * `redis-cli` takes it for the password. Only a failed login shows that the drivers are wrong.
 */
class PasswordlessBackend extends LazyBackend {
  readonly #advice: string

  constructor(url: string, load: () => Promise<Backend>, diagnostics: readonly Diagnostic[]) {
    super('redis', load, undefined, diagnostics)
    this.#advice = `. The URL has a user, but no password. If the text before the @ is the password, write ${suggestUrl(url, 'redis')}`
  }

  override execute<C extends Command>(
    commands: readonly C[],
  ): readonly Promise<CommandResult<C>>[] {
    return super.execute(commands).map((result) => result.catch((error) => this.#rethrow(error)))
  }

  override async *list(...args: Parameters<LazyBackend['list']>): ReturnType<LazyBackend['list']> {
    try {
      yield* super.list(...args)
    } catch (error) {
      this.#rethrow(error)
    }
  }

  override async diagnose(): Promise<readonly Diagnostic[]> {
    return (await super.diagnose()).map((each) =>
      LOGIN_ERROR.test(each.message) ? { ...each, message: each.message + this.#advice } : each,
    )
  }

  #rethrow(error: unknown): never {
    if (!(error instanceof BackendError && LOGIN_ERROR.test(error.message))) throw error
    throw new BackendError(error.code, error.message + this.#advice, { cause: error.cause })
  }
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
