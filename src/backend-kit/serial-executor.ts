/** Returns a function that runs each task after the previous one has settled. */
export function createSerialExecutor(): <T>(task: () => Promise<T>) => Promise<T> {
  let last: Promise<unknown> = Promise.resolve()
  return (task) => {
    const result = last.then(task)
    // The caller of the task handles its error.
    last = result.catch(() => {})
    return result
  }
}
