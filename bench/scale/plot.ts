/** Draws the results of `npm run bench -- scale`: one row for each server, with two panels. */

import { drawLinePlot, getLinearAxis } from '../lib/line-plot.ts'
import { TITLES } from '../lib/plot.ts'
import { isMeasured, type MeasuredPoint, type ScaleResult } from './measure.ts'

export function drawScalePlot(results: readonly ScaleResult[]): string {
  const loads = results.flatMap(({ holdfast }) => holdfast.points.map(({ load }) => load))
  const decades = Math.max(1, Math.ceil(Math.log10(Math.max(...loads))))
  return drawLinePlot<MeasuredPoint>({
    description:
      'Throughput and peak memory by the number of concurrent calls, for holdfast and one other library on each server',
    panels: [
      { title: 'Successful calls per second', read: ({ throughput }) => throughput },
      { title: 'Peak memory, MB', read: ({ peakMb }) => peakMb },
    ],
    rows: results.map(({ group, holdfast, peer }) => ({
      title: TITLES[group],
      lines: [
        { label: 'holdfast', style: 'holdfast', points: holdfast.points.filter(isMeasured) },
        { label: peer.library, style: 'peer', points: peer.points.filter(isMeasured) },
      ],
    })),
    loadTitle: 'concurrent calls',
    loadAxis: {
      ticks: Array.from({ length: decades + 1 }, (_, decade) => 10 ** decade),
      toFraction: (load) => Math.log10(load) / decades,
    },
    getValueAxis: getLinearAxis,
    hasFailed: ({ failed, status }) => failed > 0 || status === 'cut off',
    failureNote:
      'Calls failed, or were cut off after a minute. A line ends where the next load could not finish: see the table.',
  })
}
