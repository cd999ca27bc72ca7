/**
 * The source of a function that holds a lock through a stall, and returns what its saved signal
 * then reports. Tests run it in each runtime, which must find {@link STALLED_SIGNAL_REPORT}.
 */
export const PROBE_STALLED_SIGNAL = `async (locks, stall) => {
  const { signal } = await locks.acquire('stalled', { ttl: '3s' })
  const notified = new Promise((resolve) => signal.addEventListener('abort', resolve))
  const derived = AbortSignal.any([signal])
  const request = new Request('http://localhost/', { signal })
  const wasAborted = signal.aborted
  stall(3000)
  const report = { wasAborted, aborted: signal.aborted, reason: signal.reason?.code }
  try {
    signal.throwIfAborted()
  } catch (error) {
    report.thrown = error.code
  }
  const keepAlive = setInterval(() => {}, 100)
  await notified
  await new Promise((resolve) => setTimeout(resolve, 0))
  clearInterval(keepAlive)
  return { ...report, followers: [derived.aborted, request.signal.aborted] }
}`

export const STALLED_SIGNAL_REPORT = {
  wasAborted: false,
  aborted: true,
  reason: 'LEASE_LOST',
  thrown: 'LEASE_LOST',
  followers: [true, true],
}
