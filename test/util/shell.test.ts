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
  expect(formatCommand('job resume', { name }, undefined)).toBe(`holdfast job resume ${argument}`)
})

// No test runs cmd.exe, which acts on the first six.
test.each('&|<>^%!"$`\\“”„\n\u202E'.split(''))(
  'a name that ends in %j is replaced with a placeholder',
  (character) => {
    expect(formatCommand('release', { name: `cart:1${character}` }, undefined)).toBe(
      'holdfast release PUT_NAME_HERE',
    )
  },
)

test.each([
  ['redis://host', 'redis://host'],
  ['redis://host?replicas=1&family=6', '"redis://host?replicas=1&family=6"'],
  ['file:/home/$USER/locks?shared&a=b', 'PUT_URL_HERE'],
])('the URL %s is never left out', (url, argument) => {
  expect(formatCommand('release', { name: 'a' }, url, ' --request')).toBe(
    `holdfast release a --request --url ${argument}`,
  )
})
