import type { LoadFnOutput, LoadHook } from 'node:module'
import module from 'node:module'
import { exposeKnobs } from './knobs.ts'

/** Exposes the knobs of the modules that Node.js loads from now on, by a dynamic `import`. */
export function registerKnobHook(): void {
  if (typeof module.registerHooks === 'function')
    module.registerHooks({ load: (url, context, next) => withKnobs(url, next(url, context)) })
  else module.register(import.meta.url)
}

/**
 * The hook for Node.js before 22.15, which imports this file again in another thread.
 *
 * @public
 */
export const load: LoadHook = async (url, context, next) => withKnobs(url, await next(url, context))

function withKnobs(url: string, loaded: LoadFnOutput): LoadFnOutput {
  const source = url.endsWith('.ts') && exposeKnobs(url, (loaded.source as Buffer).toString())
  return source ? { ...loaded, source } : loaded
}
