/** Emits process warnings of the type `HoldfastWarning`. */

const WARNING_TYPE = 'HoldfastWarning'

/** Emits a process warning. By default, Node prints it to stderr, followed by `detail`. */
export function warn(code: string, message: string, detail?: string): void {
  process.emitWarning(message, {
    type: WARNING_TYPE,
    code: `HOLDFAST_${code}`,
    ...(detail && { detail }),
  })
}

/** Like `warn`, but synchronous, because the caller may exit the process before the next tick. */
export function warnSync(code: string, message: string): void {
  process.emit(
    'warning',
    Object.assign(new Error(message), { name: WARNING_TYPE, code: `HOLDFAST_${code}` }),
  )
}
