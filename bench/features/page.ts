/** Formats the results of the benchmark of features, and writes them into its page. */

import { FEATURES, listFeatures } from '../../test/harness/costs/features.ts'
import type { Costs } from '../../test/harness/costs/sample-costs.ts'
import { formatHead, formatRow, formatSource, mergeResults, updatePage } from '../lib/page.ts'
import { TITLES } from '../lib/plot.ts'
import { RELEASE } from '../lib/release.ts'
import type { FeatureResult, FeaturesResult } from './results.ts'

const RESULTS = new URL('../results/features.json', import.meta.url)
const COLUMNS = ['N', 'minimum', 'round trips', 'requests', 'CPU time, ms']

/** Returns a section with one table for each server. */
export function formatFeaturesSections(results: readonly FeaturesResult[]): string {
  const sections = results.map(({ group, machine, features }) => {
    const table = [formatHead(COLUMNS), ...features.flatMap(formatFeatureRows)].join('\n')
    return `## ${TITLES[group]}\n\n${formatSource(`features ${group}`, [machine])}\n\n${table}`
  })
  return sections.join('\n\n')
}

/** Replaces the published results of the measured features, and regenerates the tables. */
export function writeFeaturesPage(measured: readonly FeaturesResult[]): void {
  const published = mergeResults<FeaturesResult>(RESULTS, [])
  const completed = measured.map((result) => {
    const kept = published.find(({ group }) => group === result.group)?.features ?? []
    const features = listFeatures(result.group).flatMap(
      (name) => [...result.features, ...kept].find(({ feature }) => feature === name) ?? [],
    )
    return { ...result, features }
  })
  const results = mergeResults(RESULTS, completed)
  updatePage('features --write', () => formatFeaturesSections(results), 'bench/features/README.md')
}

/** Returns a row for holdfast, which names the feature, and one for each other contestant. */
export function formatFeatureRows({ feature, sizes, contestants }: FeatureResult): string[] {
  const { title, limit } = FEATURES[feature]
  return contestants.map(({ name, costs }, index) => {
    const head =
      index === 0
        ? [`**${feature}**: ${title}`, formatSeries(sizes), String(limit)]
        : [name === 'release' ? `at \`${RELEASE}\`` : name, '', '']
    const getSeries = (unit: keyof Costs): number[] => costs.flatMap((each) => each[unit] ?? [])
    return formatRow([
      ...head,
      formatSeries(getSeries('roundTrips')),
      formatSeries(getSeries('requests')),
      formatSeries(getSeries('cpuMs'), { maximumSignificantDigits: 2 }),
    ])
  })
}

/** Formats the value at each size, or only one if all are the same. */
function formatSeries(values: readonly number[], format?: Intl.NumberFormatOptions): string {
  const texts = values.map((value) => value.toLocaleString('en', format))
  return new Set(texts).size > 1 ? texts.join(' / ') : (texts[0] ?? '–')
}
