import { expect, test } from 'vitest'
import { buildMigration } from '../../../src/backends/postgres/install.ts'
import { schema } from '../../../src/backends/postgres/schema.ts'

test('a migration for another schema refers to nothing in the default schema', () => {
  const sql = buildMigration('shop')
  expect(sql).toContain(
    '"shop".holdfast_names WHERE holdfast_names.name = holdfast_assert_held.name',
  )
  expect(sql).not.toMatch(/\bholdfast\.\w/)
})

test.each([
  ['holdfast.', '"holdfast".'],
  ['names.name', 'name'],
  ['assert_held', 'check_held'],
])('moving the SQL to another schema fails if %s has become %s', (before, after) => {
  const changedSql = schema().replaceAll(before, after)
  expect(() => buildMigration('shop', changedSql)).toThrow('found no match')
})
