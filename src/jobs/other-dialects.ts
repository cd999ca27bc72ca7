/**
 * Refuses the expressions of crontabs, Kubernetes and Go's cron library that would not run here as
 * they do there, and shows what to write instead.
 */

import { ArgumentRangeError } from '../errors/errors.ts'
import { describeValue } from '../util/describe-value.ts'
import { FIELDS } from './unwrap-ranges.ts'

const ZONE_PREFIX = /^\s*(?:CRON_)?TZ=([\w+/-]+)\s+([\w\s*,/#+@?-]+)$/
const QUESTION_MARK_ADVICE =
  'replace ? with *, write weekdays as names (Quartz and AWS count from SUN = 1, holdfast from SUN = 0), and remove the year, even if it is * (the sixth field of AWS, or the seventh of Quartz)'
const INTERVAL_HINT = "For even gaps, write an interval, such as '@every 90m'"
/** The characters of a valid expression, which are safe to quote in advice. */
const PLAIN_EXPRESSION = /^[\w\s*,/#+-]*$/

/** @throws `RangeError` if the expression is in another dialect. */
export function refuseOtherDialects(cron: string): void {
  const fields = toFields(cron)
  const isPlain = PLAIN_EXPRESSION.test(cron) && (fields.length === 5 || fields.length === 6)
  const advice = isPlain
    ? (adviseOnDayFields(fields) ?? adviseOnSpelling(fields))
    : (adviseOnZone(cron) ?? adviseOnQuestionMark(cron))
  if (advice) throw new ArgumentRangeError(`cron is ${describeValue(cron)}; ${advice}`)
}

function adviseOnZone(cron: string): string | undefined {
  const [, zone, expression] = ZONE_PREFIX.exec(cron) ?? []
  if (!expression) return undefined
  const advice = `write '${toFields(expression).join(' ')}'`
  return /^@every/i.test(expression)
    ? advice
    : `${advice}, and pass '${zone}' as timeZone, or as --time-zone in the CLI`
}

/**
 * Quartz and AWS require a `?`, and have at least six fields. croner would accept it, and misread
 * their weekdays and years. In Kubernetes and Go, it is the same as `*`.
 */
function adviseOnQuestionMark(cron: string): string | undefined {
  if (!cron.includes('?')) return undefined
  const fields = toFields(cron.replaceAll('?', '*'))
  const isFromGo = fields.length === 5 && PLAIN_EXPRESSION.test(fields.join())
  return isFromGo ? `write '${fields.join(' ')}'` : QUESTION_MARK_ADVICE
}

/**
 * If both day fields are restricted, a day matches if either field does, and otherwise only if both
 * do. A crontab takes a field that begins with `*` for unrestricted, even if it has a step. Go's
 * library, which Kubernetes uses, takes one with a `*` anywhere for that, unless its step exceeds 1.
 */
function adviseOnDayFields(fields: readonly string[]): string | undefined {
  const [day, month, weekday] = fields.slice(-3) as [string, string, string]
  if (day === '*' || weekday === '*' || weekday.startsWith('+')) return undefined
  const dialects = [
    { name: 'a crontab', needsBoth: day.startsWith('*') || weekday.startsWith('*') },
    { name: 'Kubernetes and Go', needsBoth: /\*(\/1)?(,|$)/.test(`${day},${weekday}`) },
  ]
  if (!dialects.some(({ needsBoth }) => needsBoth)) return undefined
  const advise = (needsBoth: boolean, ...dayFields: string[]): string => {
    const names = dialects.filter((each) => each.needsBoth === needsBoth).map(({ name }) => name)
    const origin = names.length > 0 ? `, as in ${names.join(', ')}` : ''
    return `${origin}, write '${respell([...fields.slice(0, -3), ...dayFields])}'`
  }
  const both = advise(true, day, month, `+${weekday}`)
  const either = advise(false, day.replaceAll('*', '1-31'), month, weekday.replaceAll('*', '0-6'))
  return `schedulers disagree on a * with a step beside another day field. For the days that match both fields${both}. For those that match either${either}`
}

function adviseOnSpelling(fields: readonly string[]): string | undefined {
  const advised = respell(fields)
  if (advised === fields.join(' ')) return undefined
  const advice = `to run it as a crontab or Go's library does, write '${advised}'`
  return fields.join().includes('/') ? `${advice}. ${INTERVAL_HINT}` : advice
}

/** Rewrites what a crontab or Go's library accepts, and croner does not. */
function respell(fields: readonly string[]): string {
  const respelled = FIELDS.slice(-fields.length).map(({ first, last, names }, index) =>
    fields[index]!
      // A crontab reads only the first three letters of a name. `FRIL` is croner's last Friday.
      .replaceAll(/\b([a-z]{3})(?![lw]\b)[a-z]+/gi, (name, short: string) =>
        names?.includes(short.toUpperCase()) ? short : name,
      )
      // A step that exceeds its field leaves only the first value.
      .replaceAll(/(\*|\w+)(?:-\w+)?\/(\d+)/g, (range, start: string, step: string) =>
        Number(step) > last - first + 1 ? start.replace('*', String(first)) : range,
      )
      // croner would end this range on the next Sunday.
      .replaceAll(/\b(0|sun)-sun\b(\/\d+)?/gi, '$1')
      // In Go, a step with a start ends on Saturday.
      .replaceAll(/(?<=^\+?|,)(\w+)\//g, last === 6 ? '$1-6/' : '$&'),
  )
  return respelled.join(' ')
}

function toFields(cron: string): string[] {
  return cron.trim().split(/\s+/)
}
