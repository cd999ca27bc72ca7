import { expect, test } from 'vitest'
import { formatCommand } from '../../src/util/shell.ts'

test.each([
  ['order:42', 'order:42'],
  ['user:ann@example.com', 'user:ann@example.com'],
  ["ann's cart (2)", `"ann's cart (2)"`],
  ['订单:1', '"订单:1"'],
  ['a,b', '"a,b"'],
  [String.raw`DOMAIN\ann`, String.raw`"DOMAIN\ann"`],
])('an ordinary name such as %s gets a command', (name, argument) => {
  expect(formatCommand('job resume', name, undefined)).toBe(`holdfast job resume ${argument}`)
})

// No test runs cmd.exe, which acts on the first six.
test.each('&|<>^%!"$`\\“”„\n\u202E'.split(''))(
  'a name that ends in %j gets no command',
  (character) => {
    expect(formatCommand('release', `cart:1${character}`, undefined)).toBeUndefined()
  },
)

test('a URL that cannot be quoted is replaced with a placeholder, and never left out', () => {
  expect(formatCommand('release', 'a', 'redis://host?replicas=1&family=6', ' --request')).toBe(
    'holdfast release a --request --url URL',
  )
})
