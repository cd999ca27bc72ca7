import { type LoadFnOutput, registerHooks } from 'node:module'
import { exposeKnobs } from './knobs.ts'

/** Exposes the knobs of the modules that Node.js loads from now on, by a dynamic `import`. */
export function registerKnobHook(): void {
  registerHooks({ load: (url, context, next) => withKnobs(url, next(url, context)) })
}

function withKnobs(url: string, loaded: LoadFnOutput): LoadFnOutput {
  const source = url.endsWith('.ts') && exposeKnobs(url, (loaded.source as Buffer).toString())
  return source ? { ...loaded, source } : loaded
}
