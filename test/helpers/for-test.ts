/**
 * Ends connections and servers. Not for tests that run beside others: these end theirs by the `onTestFinished` of their context.
 */
import { afterAll, onTestFinished } from 'vitest'

type Closing = { end(): unknown } | { close(): unknown } | { disconnect(): unknown }

/** Ends it when the test has finished. */
export function forTest<T extends Closing>(it: T): T {
  onTestFinished(() => end(it))
  return it
}

/** Ends it after the last test of the file. */
export function forFile<T extends Closing>(it: T): T {
  afterAll(() => end(it))
  return it
}

async function end(it: Closing): Promise<void> {
  await ('disconnect' in it ? it.disconnect() : 'end' in it ? it.end() : it.close())
}
