/** The documented nightly job recipe, in one variant per scheduler. */
import { expect } from 'vitest'
import { readCodeBlocks, readPage } from '../../../tools/docs/pages.ts'

const RECIPES = 'docs/recipes.md'
const cronerRecipe = readCodeBlocks(RECIPES).find(({ code }) =>
  code.includes("from 'croner'"),
)!.code

/** Adapts the croner recipe to another scheduler, using the line from the page's table. */
function adaptRecipe(name: string, importLine: string, line: string): string {
  expect(readPage(RECIPES)).toContain(`| ${name} | \`${line}\` |`)
  const [head, ...rest] = cronerRecipe.split('\n')
  expect(head).toContain('croner')
  return [importLine, ...rest.slice(0, -1), line].join('\n')
}

export const NIGHTLY_JOB_RECIPES: Readonly<Record<string, string>> = {
  croner: cronerRecipe,
  cron: adaptRecipe(
    'cron',
    "import { CronJob } from 'cron'",
    "new CronJob('*/10 3-5 * * *', report.tick, null, true, timeZone)",
  ),
  'node-schedule': adaptRecipe(
    'node-schedule',
    "import schedule from 'node-schedule'",
    "schedule.scheduleJob({ rule: '*/10 3-5 * * *', tz: timeZone }, report.tick).on('error', console.error)",
  ),
  'node-cron': adaptRecipe(
    'node-cron',
    "import cron from 'node-cron'",
    "cron.schedule('*/10 3-5 * * *', report.tick, { timezone: timeZone })",
  ),
  NestJS: readCodeBlocks('docs/frameworks.md').find(({ code }) =>
    code.includes('@nestjs/schedule'),
  )!.code,
}
