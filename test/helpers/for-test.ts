/**
 * Automatic cleanup of connections and servers. Concurrent tests must use the `onTestFinished` of
 * their own context instead.
 */
import { afterAll, onTestFinished } from 'vitest'

type Closing = { end(): unknown } | { close(): unknown } | { disconnect(): unknown }

/** Closes the resource when the current test has finished. */
export function forTest<T extends Closing>(it: T): T {
  onTestFinished(() => end(it))
  return it
}

/** Closes the resource after the last test of the file. */
export function forFile<T extends Closing>(it: T): T {
  afterAll(() => end(it))
  return it
}

async function end(it: Closing): Promise<void> {
  await ('disconnect' in it ? it.disconnect() : 'end' in it ? it.end() : it.close())
}
