/** A schedule from a crontab, Kubernetes or Go runs as it does there, or the error shows what to write. */

import { expect, test } from 'vitest'
import { createCalendar, resolveSchedule } from '../../src/jobs/cron.ts'

/** Returns the days of March 2027, which begins on a Monday, with an occurrence. */
function listDays(cron: string): string {
  const calendar = createCalendar(resolveSchedule({ cron }))
  const days = new Set<number>()
  const getNext = (at: number): number => calendar(at).end
  for (let at = getNext(Date.UTC(2027, 2, 1) - 1); at < Date.UTC(2027, 3, 1); at = getNext(at))
    days.add(new Date(at).getUTCDate())
  return [...days].join()
}

/** Returns the expressions that follow "write" in the error. */
function listAdvice(cron: string): string[] {
  try {
    resolveSchedule({ cron })
    return []
  } catch (error) {
    expect(error).toMatchObject({ code: 'INVALID_ARGUMENT' })
    return Array.from((error as Error).message.matchAll(/write '(.*?)'/g), ([, each]) => each!)
  }
}

test.for([
  ['0 3 1-7 * */7', '7', '1,2,3,4,5,6,7,14,21,28'],
  ['0 0 */100,2-7 * tuesday', '2', '1,2,3,4,5,6,7,9,16,23,30'],
  ['0 16 */10 * thu', '11', '1,4,11,18,21,25,31'],
  ['0 0 16 */10 * */4', '11,21', '1,4,7,11,14,18,21,25,28,31'],
] as const)('%j is refused, with a spelling for each meaning', ([cron, both, either]) => {
  expect(listAdvice(cron).map(listDays)).toEqual([both, either])
})

test.for([
  ['0 3 */2 * 1', /both fields, as in a crontab, write .* either, as in Kubernetes and Go, write/],
  ['0 3 */2 * */1', /both fields, as in a crontab, Kubernetes and Go, write .* either, write/],
  ['0 3 1,* * 1', /both fields, as in Kubernetes and Go, write .* either, as in a crontab, write/],
] as const)('the error for %j says which scheduler has which meaning', ([cron, message]) => {
  expect(() => resolveSchedule({ cron })).toThrow(message)
})

test('such an expression is still read from a stored record', () => {
  const calendar = createCalendar({ cron: '0 3 1-7 * */7', timeZone: 'UTC' })
  expect(calendar(Date.UTC(2027, 2, 1)).end).toBe(Date.UTC(2027, 2, 1, 3))
})

test.for([
  ['30 4 1,15 * 5', '1,5,12,15,19,26'],
  ['0 3 */10 * *', '1,11,21,31'],
  ['0 3 * * */7', '7,14,21,28'],
  ['0 3 * * FRIL', '26'],
  ['0 3 2,*/10 * 1', '1,2,8,11,15,21,22,29,31'],
  ['0 3 * * 6-7', '6,7,13,14,20,21,27,28'],
] as const)('%j runs on the days %s', ([cron, days]) => {
  expect(listDays(cron)).toBe(days)
})

test.for([
  ['CRON_TZ=Europe/Berlin 0 3 * * *', '0 3 * * *'],
  ['TZ=UTC @daily', '@daily'],
  ['CRON_TZ=Asia/Tokyo @every 1h', '@every 1h'],
  ['0 3 ? * 1', '0 3 * * 1'],
  ['0 3 * * 0-sun', '0 3 * * 0'],
  ['*/90 * * * *', '0 * * * *'],
  ['5-30/90 */48 */45 * *', '5 0 1 * *'],
  ['0 0 * march monday-Thurs', '0 0 * mar mon-Thu'],
  ['0 0 * * 1/2', '0 0 * * 1-6/2'],
] as const)('the error for %j advises %j, which works', ([cron, advised]) => {
  expect(listAdvice(cron)).toEqual([advised])
  expect(listDays(advised)).not.toBe('')
})

test('the error for a zone in the expression names the zone', () => {
  expect(() => resolveSchedule({ cron: 'CRON_TZ=Asia/Tokyo 0 3 * * *' })).toThrow(
    "pass 'Asia/Tokyo' as timeZone",
  )
})
