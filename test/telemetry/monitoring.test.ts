/** Checks the files of `examples/monitoring` against real scrapes, each other and the docs. */

import { readFileSync } from 'node:fs'
import { Registry } from 'prom-client'
import { expect, onTestFinished, test, vi } from 'vitest'
import { BackendError } from '../../src/errors/errors.ts'
import { realRuntime } from '../../src/runtime/runtime.ts'
import { instrument } from '../../src/telemetry/prometheus.ts'
import { pages, readHeadings, readProse, toAnchor } from '../../tools/docs/pages.ts'
import { createWorld, trackOutcome } from '../harness/helpers/world.ts'

interface Dashboard {
  readonly panels: readonly { readonly targets: readonly { readonly expr: string }[] }[]
  readonly templating: { readonly list: readonly object[] }
}

interface Series {
  readonly name: string
  readonly labels: Readonly<Record<string, string>>
}

const read = (path: string): string => readFileSync(path, 'utf8')
/** Returns the first group of each match. */
const findAll = (text: string, pattern: RegExp): string[] =>
  [...text.matchAll(pattern)].map(([, group]) => group!)

const rules = read('examples/monitoring/alerts.yml')
const ruleTests = read('examples/monitoring/alerts.test.yml')
const dashboard = JSON.parse(read('examples/monitoring/grafana.json')) as Dashboard
const panelQueries = dashboard.panels.flatMap(({ targets }) => targets.map(({ expr }) => expr))
const ruleQueries = findAll(rules.replaceAll(/^ *#.*\n/gm, ''), /expr: (.*(?:\n {10}.*)*)/g)
const queries = [...panelQueries, ...ruleQueries]
const alertNames = findAll(rules, /- alert: (\w+)/g)

/** The labels that Prometheus adds. */
const TARGET_LABELS = new Set(['cluster', 'namespace', 'instance'])
/** The labels whose values the application chooses. */
const NAME_LABELS = new Set(['group', 'job_name', 'election'])

function parseSeries(text: string): Series {
  const pairs = [...text.matchAll(/(\w+)="([^"]*)"/g)].map(([, key, value]) => [key!, value!])
  return { name: /^\w+/.exec(text)![0], labels: Object.fromEntries(pairs) as Series['labels'] }
}

/** Describes the parts of a series that holdfast decides. */
function describeShape({ name, labels }: Series): string {
  const parts = Object.entries(labels)
    .filter(([key]) => !TARGET_LABELS.has(key))
    .map(([key, value]) => (NAME_LABELS.has(key) ? key : `${key}=${value}`))
  return `${name}{${parts.sort().join()}}`
}

/** Causes each kind of incident in one process, and returns the series of its scrapes. */
async function scrapeIncidents(): Promise<Series[]> {
  let isDown = false
  const fail = new BackendError('UNAVAILABLE', 'connection refused')
  const { locks, peer, time, serverRuntime } = createWorld({
    plan: () => (isDown ? { fail } : undefined),
  })
  const clock = vi.spyOn(realRuntime, 'monotonicMs')
  clock.mockImplementation(() => serverRuntime.monotonicMs())
  onTestFinished(() => clock.mockRestore())
  const register = new Registry()
  onTestFinished(instrument({ register, locks }))
  const series: Series[] = []
  const scrapeFor = async (minutes: number): Promise<void> => {
    for (let minute = 0; minute < minutes; minute += 1) {
      await time.advance(60_000)
      series.push(...findAll(await register.metrics(), /^(holdfast_.*) /gm).map(parseSeries))
    }
  }

  locks.election('outbox').campaign({ onStartedLeading: () => {} })
  await locks.acquire('order:1')
  trackOutcome(locks.acquire('order:1', { wait: '1s' }))
  const runJob = (name: string, cron: string, fn: () => unknown): unknown =>
    trackOutcome(peer.locks.job(name, { cron }, fn).run())
  runJob('idle', '@yearly', () => {})
  runJob('failing', '@yearly', () => expect.fail('no data'))
  runJob('missed', '* * * * *', () => {})
  runJob('running', '@yearly', () => new Promise(() => {}))
  runJob('overdue', '* * * * *', () => new Promise(() => {}))
  await scrapeFor(4)
  isDown = true
  trackOutcome(locks.tryAcquire('order:2'))
  await scrapeFor(1)
  isDown = false
  trackOutcome(locks.run('order:3', () => new Promise(() => {})))
  await scrapeFor(1)
  trackOutcome(locks.acquire('order:3'))
  trackOutcome(locks.close())
  await scrapeFor(1)
  return series
}

test('the queries and the tests of the rules use only series that real scrapes have', async () => {
  const scraped = await scrapeIncidents()
  const shapes = new Set(scraped.map(describeShape))
  const inputs = findAll(ruleTests, /series: '(.*)'/g).map(parseSeries)
  expect(inputs.length).toBeGreaterThan(100)
  expect(inputs.map(describeShape).filter((shape) => !shapes.has(shape))).toEqual([])

  const selectors = findAll(queries.join('\n'), /(holdfast_\w+(?:\{.*?\})?)/g)
  const isScraped = (selector: string): boolean => {
    const { name, labels } = parseSeries(selector)
    return scraped.some(
      (each) =>
        each.name === name &&
        Object.entries(labels).every(([key, value]) => each.labels[key] === value) &&
        findAll(selector, /(\w+)[=!]/g).every((key) => TARGET_LABELS.has(key) || each.labels[key]),
    )
  }
  expect(selectors.filter((selector) => !isScraped(selector))).toEqual([])
  const known = new Set([...TARGET_LABELS, ...scraped.flatMap(({ labels }) => Object.keys(labels))])
  const grouped = findAll(queries.join('\n'), /by \((.*?)\)/g).flatMap((list) => list.split(', '))
  expect(grouped.filter((label) => !known.has(label))).toEqual([])
})

test('each aggregation and join keeps environments apart, in the words that the guide replaces', () => {
  const operators = findAll(
    queries.join('\n'),
    /(?<![\w:])((?:sum|min|max|avg|count|on)\b.{0,23})/g,
  )
  expect(operators.length).toBeGreaterThan(35)
  expect(operators.filter((text) => !/^\w+ (by )?\(cluster, namespace/.test(text))).toEqual([])
})

test('each panel filters by environment, and "All" also matches a missing label', () => {
  for (const selector of findAll(panelQueries.join('\n'), /holdfast_\w+(.{0,50})/g))
    expect(selector).toContain('{cluster=~"$cluster", namespace=~"$namespace"')
  for (const name of ['cluster', 'namespace'])
    expect(dashboard.templating.list).toContainEqual(
      expect.objectContaining({ name, includeAll: true, allValue: '.*' }),
    )
})

test('no query remembers what is gone, or guesses a first increase', () => {
  expect(ruleQueries).toHaveLength(alertNames.length)
  expect(queries.filter((query) => /\[\d+[hdw]|offset/.test(query))).toEqual([])
})

test('the panels of waits and holds leave out elections, and replicas that did not run a job', () => {
  const selectors = findAll(panelQueries.join('\n'), /(holdfast_lock_(?:wait|use)_time.*?\})/g)
  expect(selectors).toHaveLength(3)
  for (const selector of selectors) expect(selector).toContain('kind!="election"')
  expect(selectors.find((text) => text.includes('_count'))).toContain('outcome!~"acquired|busy"')
})

test.each(alertNames)('%s links to a section of the runbook, and is documented', (name) => {
  const rule = rules.split('- alert: ').find((text) => text.startsWith(`${name}\n`))!
  const [, page, anchor] = /runbook_url: '(.+)#(.+)'/.exec(rule)!
  expect(readHeadings(page!).map(toAnchor)).toContain(anchor)
  expect(pages.some((each) => readProse(each).includes(`\`${name}\``))).toBe(true)
})

test('each alert is tested beside a healthy environment, and in healthy events', () => {
  const cases = ruleTests.split('- name: ')
  const besideStaging = cases.filter((text) => /namespace="staging"|cluster="us"/.test(text))
  const fired = findAll(besideStaging.join('\n'), /labels: 'ALERTS\{alertname="(\w+)"/g)
  expect(new Set(fired)).toEqual(new Set(alertNames))
  const healthy = cases.find((text) => text.startsWith('no alert fires in healthy events'))
  for (const metric of findAll(rules, /(holdfast_\w+)/g)) expect(healthy).toContain(`'${metric}{`)
})
