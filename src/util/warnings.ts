/** Emits process warnings of the type `HoldfastWarning`. */

const TYPE = 'HoldfastWarning'

/** Tell the people who run this program. Node writes a warning to stderr, and `detail` below it, unless the program listens for warnings. */
export function warn(code: string, text: string, detail?: string): void {
  process.emitWarning(text, { type: TYPE, code: `HOLDFAST_${code}`, ...(detail && { detail }) })
}

/** Like `warn`, but synchronous, because the caller may exit the process before the next tick. */
export function warnSync(code: string, text: string): void {
  process.emit('warning', Object.assign(new Error(text), { name: TYPE, code: `HOLDFAST_${code}` }))
}
