/** The documented nightly job recipe, in one variant per scheduler. */
import { expect } from 'vitest'
import { blocksOf, textOf } from '../../../tools/docs/pages.ts'

const RECIPES = 'docs/recipes.md'
const croner = blocksOf(RECIPES).find(({ code }) => code.includes("from 'croner'"))!.code

/** Adapts the croner recipe to another scheduler, using the line from the page's table. */
function withLine(name: string, imported: string, line: string): string {
  expect(textOf(RECIPES)).toContain(`| ${name} | \`${line}\` |`)
  const [head, ...rest] = croner.split('\n')
  expect(head).toContain('croner')
  return [imported, ...rest.slice(0, -1), line].join('\n')
}

export const NIGHTLY: Readonly<Record<string, string>> = {
  croner,
  cron: withLine(
    'cron',
    "import { CronJob } from 'cron'",
    "new CronJob('*/10 3-5 * * *', report.tick, null, true, timeZone)",
  ),
  'node-schedule': withLine(
    'node-schedule',
    "import schedule from 'node-schedule'",
    "schedule.scheduleJob({ rule: '*/10 3-5 * * *', tz: timeZone }, report.tick).on('error', console.error)",
  ),
  'node-cron': withLine(
    'node-cron',
    "import cron from 'node-cron'",
    "cron.schedule('*/10 3-5 * * *', report.tick, { timezone: timeZone })",
  ),
  NestJS: blocksOf('docs/frameworks.md').find(({ code }) => code.includes('@nestjs/schedule'))!
    .code,
}
