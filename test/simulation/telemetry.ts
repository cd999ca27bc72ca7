/** Subscribers make the client do more, such as extra reads, which must not affect a guarantee. */

import { channels, unboundedHoldChannel } from '../../src/core/lease/events.ts'
import { traceChannel, type TracedCall } from '../../src/core/request/lock-trace.ts'

/** Traces every call and listens to every event, until the returned function is called. */
export function subscribeToTelemetry(): () => void {
  const eventChannels = [...Object.values(channels), unboundedHoldChannel]
  for (const channel of eventChannels) channel.subscribe(ignore)
  traceChannel.subscribe(startTrace)
  return () => {
    for (const channel of eventChannels) channel.unsubscribe(ignore)
    traceChannel.unsubscribe(startTrace)
  }
}

function startTrace(message: unknown): void {
  const call = message as TracedCall
  call.trace = {
    traceparent: 'simulated',
    onBlocked: ignore,
    onFailed: ignore,
    onGranted: ignore,
    onEnded: ignore,
    runCriticalSection: (fn) => fn(),
  }
}

function ignore(): void {}
