/** Summaries of samples. */

export function median(samples: readonly number[]): number {
  const sorted = samples.filter((each) => !Number.isNaN(each)).sort((a, b) => a - b)
  return sorted[Math.floor(sorted.length / 2)] ?? Number.NaN
}

/** Returns a percentile of ascending values, by the nearest rank. */
export function getPercentile(sorted: readonly number[], percent: number): number {
  return round(sorted[Math.ceil((sorted.length * percent) / 100) - 1]!)
}

/** Rounds to four significant digits, as the results are stored. */
export function round(value: number): number {
  return Number(value.toPrecision(4))
}
