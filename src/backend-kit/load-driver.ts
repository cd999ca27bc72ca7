/**
 * Helpers for each backend's `load-driver.ts`. The drivers are optional peer dependencies, and only
 * its own backend imports a driver, so that a bundler does not look for the others.
 *
 * Each `import()` must be directly inside a `try` block, which tells webpack, Turbopack, Rspack and
 * esbuild that the package is optional. With `.catch()` instead, bundling a program that uses Redis
 * would fail unless the MongoDB driver was installed too.
 */

import { getErrorCode, getErrorMessage } from '../errors/error-info.ts'
import { BackendError } from '../errors/errors.ts'

export type OneOf<A, B> =
  | (A & { readonly [Name in keyof B]?: never })
  | (B & { readonly [Name in keyof A]?: never })

/** Returns a module's default export, or the module itself if `require` loaded it as CommonJS. */
export function getDefaultExport<T>(loaded: { readonly default: T }): T {
  return loaded.default ?? (loaded as T)
}

/**
 * Creates the error for a driver that is missing or failed to load.
 *
 * @param errors - The import error of each package, in the same order.
 */
export function createLoadError(
  kind: string,
  packages: readonly string[],
  errors: readonly unknown[],
): BackendError {
  if (errors.some((error) => getErrorMessage(error).startsWith('Dynamic require of')))
    return new BackendError(
      'INVALID_CONFIG',
      `${kind}: this ES module bundle cannot load ${packages.join(' or ')}, because it has no require. Set esbuild's banner.js to: import { createRequire } from 'node:module'; const require = createRequire(import.meta.url)`,
      { cause: errors[0] },
    )
  const brokenIndex = packages.findIndex(
    (name, index) => !isPackageMissingError(name, errors[index]),
  )
  if (brokenIndex !== -1) {
    const message = `${kind}: the package ${packages[brokenIndex]} failed to load: ${getErrorMessage(errors[brokenIndex])}`
    return new BackendError('INVALID_CONFIG', message, { cause: errors[brokenIndex] })
  }
  const [preferredPackage] = packages
  // Suggest `yarn add` under Yarn Plug'n'Play, which ignores packages that npm has installed.
  const command = process.versions['pnp']
    ? `yarn add ${preferredPackage}`
    : `npm install ${preferredPackage}, or npm install -g ${preferredPackage} if holdfast was installed with -g`
  const message =
    `${kind}: the package ${packages.join(' or ')} is missing. Install it beside holdfast: ${command}. ` +
    `Or pass your client itself: connect(client). Then build again, if you use a bundler`
  return new BackendError('INVALID_CONFIG', message, { cause: errors[0] })
}

/**
 * Whether an import failed because the package `name` itself is missing, and not one of its
 * dependencies. Recognizes the error messages of both Node and Yarn Plug'n'Play.
 */
function isPackageMissingError(name: string, error: unknown): boolean {
  const isNotFound = /^(?:ERR_)?MODULE_NOT_FOUND$/.test(getErrorCode(error) ?? '')
  return (
    isNotFound &&
    new RegExp(`^(?:Cannot find (?:module|package) '|.*tried to access )${name}\\b`).test(
      getErrorMessage(error),
    )
  )
}
