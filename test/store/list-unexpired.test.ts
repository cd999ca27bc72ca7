import { expect, test } from 'vitest'
import { listUnexpired, type NameIndexes } from '../../src/store/list-unexpired.ts'

test.for([
  { count: 300, hasExpiryIndex: true, scanCount: 0 },
  { count: 300, hasExpiryIndex: false, scanCount: 1 },
  { count: 2500, hasExpiryIndex: true, scanCount: 3 },
])('lists each unexpired name with the prefix once, in pages: %j', async (row) => {
  const documents = ['a', 'b', 'c'].flatMap((prefix) =>
    Array.from({ length: row.count }, (_, index) => ({
      name: `${prefix}:${1000 + index}`,
      isExpired: index % 4 === 0,
    })),
  )
  const unexpired = documents.filter(({ isExpired }) => !isExpired).map(({ name }) => name)
  let scanCount = 0
  const indexes: NameIndexes = {
    readUnexpired: async (limit) =>
      row.hasExpiryIndex ? unexpired.toReversed().slice(0, limit) : undefined,
    async readFrom(start, limit) {
      scanCount += 1
      return documents.filter(({ name }) => name >= start).slice(0, limit)
    },
  }
  const pages: (readonly string[])[] = []
  for await (const page of listUnexpired(indexes, 'b:')) pages.push(page)
  expect(pages.flat()).toEqual(unexpired.filter((name) => name.startsWith('b:')))
  expect([scanCount, pages[0]?.length]).toEqual([row.scanCount, 100])
})
