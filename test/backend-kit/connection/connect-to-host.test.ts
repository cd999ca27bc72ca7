import dns from 'node:dns'
import { expect, onTestFinished, test, vi } from 'vitest'
import { connectToHost } from '../../../src/backend-kit/connection/connect-to-host.ts'
import { getErrorMessage } from '../../../src/errors/error-info.ts'
import { resolveHost } from '../../../src/runtime/dns.ts'
import { realRuntime } from '../../../src/runtime/runtime.ts'

test('resolved addresses are unique, and alternate between IPv6 and IPv4', async () => {
  const records = ['::1', '::2', '::2', '::3', '10.0.0.1'].map((address) => ({
    address,
    family: address.includes(':') ? 6 : 4,
  }))
  const lookup = vi
    .spyOn(dns, 'lookup')
    .mockImplementation((...args: unknown[]) =>
      process.nextTick(args.at(-1) as () => void, null, records),
    )
  onTestFinished(() => lookup.mockRestore())
  expect(await resolveHost('db.test')).toEqual(['::1', '10.0.0.1', '::2', '::3'])
})

test.each([
  [['refused 1', 'busy', 'denied'], 'denied'],
  [['silent', 'denied'], 'denied'],
  [['refused 1', 'busy', 'refused 2'], 'busy'],
  [['refused 1', 'refused 2'], 'refused 1; refused 2'],
])('the failures %j are reported as %j', async (servers, expected) => {
  const connecting = connectToHost({
    servers,
    async connect(message) {
      if (message === 'silent') await new Promise(() => {})
      throw Object.assign(new Error(message), {
        syscall: message.startsWith('refused') ? 'connect' : undefined,
      })
    },
    isPermanent: (error) => getErrorMessage(error) === 'denied',
    staggerMs: 5,
    runtime: realRuntime,
    closing: new AbortController().signal,
  })
  expect(await connecting.catch(getErrorMessage)).toBe(expected)
})
