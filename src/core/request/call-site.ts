/** Enough for holdfast's own frames, and about ten of the application. */
const MAX_FRAMES = 20
/** Matches a stack up to the frame of the public method. A minified stack is kept whole. */
const OWN_FRAMES = /^.*?(?:Locks|Object)\.(?:run|tryRun|acquire|tryAcquire) [^\n]*\n/s

/** Returns the stack of the code that asks for a lock. That makes a Redis lock about 25% slower. */
export function captureCallSite(): string | undefined {
  const { stackTraceLimit } = Error
  // Unlike an assignment, this does not throw under `--frozen-intrinsics`.
  Reflect.set(Error, 'stackTraceLimit', MAX_FRAMES)
  const { stack } = new Error('the call')
  Reflect.set(Error, 'stackTraceLimit', stackTraceLimit)
  return stack?.replace(OWN_FRAMES, '')
}
