import { type Dimension, LARGE_SIZES, recordSize, type Sizes } from '../sizes.ts'

const DIMENSIONS = Object.keys(LARGE_SIZES) as Dimension[]

/** The largest sizes that a scan has reached on each server, and how many schedules were large. */
export class SizeTable {
  readonly #peaksByServer = new Map<string, Sizes>()
  readonly #largeCounts = new Map<Dimension, number>()

  add(server: string, sizes: Sizes): void {
    const peaks = this.#peaksByServer.get(server) ?? {}
    this.#peaksByServer.set(server, peaks)
    for (const dimension of DIMENSIONS) {
      const size = sizes[dimension] ?? 0
      recordSize(peaks, dimension, size)
      if (size >= LARGE_SIZES[dimension])
        this.#largeCounts.set(dimension, (this.#largeCounts.get(dimension) ?? 0) + 1)
    }
  }

  format(): string {
    const servers = [...this.#peaksByServer.keys()].sort()
    const rows = DIMENSIONS.map((dimension) => {
      const peaks = servers.map((server) => this.#peaksByServer.get(server)?.[dimension])
      const cells = peaks.map((peak) => (peak === undefined ? '-' : Math.round(peak)))
      const large = `${this.#largeCounts.get(dimension) ?? 0} reached ${LARGE_SIZES[dimension]}`
      return `${formatRow(`  ${dimension}`, cells)}   ${large}`
    })
    return [`${formatRow('Largest sizes:', servers)}   schedules`, ...rows].join('\n')
  }
}

export function formatRow(title: string, cells: readonly (string | number)[]): string {
  return title.padEnd(26) + cells.map((cell) => ` ${cell}`.padStart(9)).join('')
}
