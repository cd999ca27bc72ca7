/** Reads the URL parameter that names a database backend's schema, table or collection. */

import { didYouMean } from '../../util/describe-value.ts'
import { getOnlyValue, type QueryParameter } from './parse-url.ts'
import type { UrlErrorFactory } from './url-error.ts'

/** The names that a backend accepts for its namespace. */
export interface NameRule {
  readonly pattern: RegExp
  /** Completes "the name must have". */
  readonly description: string
}

/** The namespace parameters of all backends, in lowercase. */
const NAMESPACE_PARAMETERS =
  'lockschema locktable lockcollection lockkeyprefix keyprefix lockprefix'.split(' ')

/**
 * Returns the value of `lockSchema`, `lockTable` or `lockCollection`. Spellings such as
 * `lock_schema` also count: a client that ignored one would not exclude the other clients.
 *
 * @throws BackendError `INVALID_CONFIG` if the value breaks the rule, or is misplaced or ambiguous,
 *   or if the parameter is misspelled or that of another backend.
 */
export function getNamespaceParameter(
  parameters: readonly QueryParameter[],
  term: 'Schema' | 'Table' | 'Collection',
  { pattern, description }: NameRule,
  createUrlError: UrlErrorFactory,
): string | undefined {
  const spellings = `lock[-_]?${term}`
  if (parameters.some(([, value]) => new RegExp(`[?;]${spellings}=`, 'i').test(value)))
    throw createUrlError(`lock${term} is misplaced; write ? before the first parameter, and then &`)
  const ownNames = new RegExp(`^${spellings}$`, 'i')
  // Other unknown parameters are ignored, because an ORM may share the URL.
  for (const [other] of parameters)
    if (!ownNames.test(other) && didYouMean(other.toLowerCase(), NAMESPACE_PARAMETERS))
      throw createUrlError(`${other} is not a parameter of this backend; write lock${term}`)
  const name = getOnlyValue(parameters, ownNames, createUrlError)
  if (name === undefined || pattern.test(name)) return name
  throw createUrlError(`lock${term} must have ${description}`)
}
