/**
 * Automatic cleanup of connections and servers. Concurrent tests must use the `onTestFinished` of
 * their own context instead.
 */

import { afterAll, onTestFinished } from 'vitest'

type Closeable = { end(): unknown } | { close(): unknown } | { disconnect(): unknown }

/** Closes the resource when the current test has finished. */
export function closeAfterTest<T extends Closeable>(resource: T): T {
  onTestFinished(() => close(resource))
  return resource
}

/** Closes the resource after the last test of the file, even if all tests are skipped. */
export function closeAfterFile<T extends Closeable>(resource: T): T {
  afterAll(() => close(resource))
  return resource
}

async function close(resource: Closeable): Promise<void> {
  await ('disconnect' in resource
    ? resource.disconnect()
    : 'end' in resource
      ? resource.end()
      : resource.close())
}
