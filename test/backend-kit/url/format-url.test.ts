/** What the dashboard, suggested commands and errors show of a URL. */

import { expect, test } from 'vitest'
import { connect as connectFile } from '../../../src/entry-points/file.ts'
import { connect } from '../../../src/index.ts'
import { ui } from '../../../src/ui/index.ts'

async function getShownUrl(url: string): Promise<string> {
  const response = await ui(connect('memory:'), { url })(new Request('http://localhost/data'))
  return ((await response.json()) as { server: string }).server
}

test.each([
  ['postgres://app:SECRET@db/shop', 'postgres://…@db/shop'],
  [' "REDIS://:SECRET@cache"\n', 'redis://…@cache'],
  ['redis://SECRET@cache/0', 'redis://…@cache/0'],
  [
    'postgres://db/shop?%70%61ssword=SECRET&sslmode=require',
    'postgres://db/shop?…&sslmode=require',
  ],
  ['postgres://db/shop?password=SEC&RET&token=SECRET', 'postgres://db/shop?…'],
  ['postgres://db/shop?options=-c%20app.jwt%3DSECRET', 'postgres://db/shop?…'],
  ['postgres://db/shop;password=SECRET', 'postgres://…'],
  ['postgres://db/shop;token=SECRET', 'postgres://db/…'],
  ['postgres://db/shop?sslmode=require#SECRET', 'postgres://db/shop?…'],
  ['mysql://db/shop?ssl={"passphrase":"SECRET"}', 'mysql://db/shop?…'],
  [`mysql://db/shop?ssl=%7B%22key%22%3A%22${'SECRET'.repeat(300)}%22%7D`, 'mysql://db/shop?…'],
  ['mongodb+srv://db/?authMechanismProperties=AWS_SESSION_TOKEN:SECRET', 'mongodb+srv://db/?…'],
  ['etcds://a?key=-----BEGIN%20PRIVATE%20KEY-----SECRET', 'etcds://a?…'],
  ['redis://:p@SECRET/word@cache', 'redis://…'],
  ['postgres://me:12?SECRET@db', 'postgres://…'],
  ['postgres://me:SECRET', 'postgres://…'],
  [
    'redis+sentinel://a/main?sentinelPassword=SECRET&lockKeyPrefix=shop:',
    'redis+sentinel://a/main?…&lockKeyPrefix=shop:',
  ],
  ['https://example.com/SECRET', 'https://…'],
  ['host=db password=SECRET', '…'],
  [`file:/${'a'.repeat(65_536)}`, '…'],
  [`${'a'.repeat(1000)}://db`, '…'],
])('only the parts that are known not to be secret are shown (%#)', async (url, shown) => {
  expect(await getShownUrl(url)).toBe(shown)
})

test.each([
  'file:',
  'file:/var/lib/my locks?shared',
  'redis+sentinel://a:26379,[::1]:26379/primary/0?replicas=1',
  'redis+unix:///run/redis.sock?db=1',
  'redis://cache?allowEviction=true',
  'postgres://app@/shop?host=%2Frun%2Fpostgresql&schema=public',
  'mysql://root@db/订单?ssl-mode=VERIFY_CA&ssl-ca=/etc/ca.pem',
  'etcds://a,b?ca=ca.crt&cert=me.crt&key=me.key&lockPrefix=/locks/',
  'etcds://a?servername=etcd.example&sslmode=require&keyPrefix=shop/',
  'mongodb://a,b/shop?replicaSet=rs0&tls=true',
])('%s has no secret, so a suggested command can use it', async (url) => {
  expect(await getShownUrl(url)).toBe(url)
})

test('a URL with a hidden parameter cannot be used, because that may have asked for TLS', async () => {
  const shown = await getShownUrl('mysql://app@db/shop?ssl={"ca":"x"}')
  expect(() => connect(shown)).toThrow('use the full URL')
})

test('an error about a URL in the wrong argument does not quote it', () => {
  const url = 'redis://:SECRET@cache'
  for (const call of [
    () => connectFile(url),
    () => connect('memory:', url as never),
    () => ui(connect('memory:'), url as never),
  ])
    expect(call).toThrow(/^(?!.*SECRET).*a URL/s)
})
