/** Draws one lock's holds over time. Shared by the dashboard and the playground. */
import type { JSX } from 'preact'
import type { TimelineBar } from '../api-types.ts'

const DEFAULT_TICK_COUNT = 6

export interface TimeWindow {
  readonly from: number
  readonly to: number
}

/** A bar, or a point marker if `to` is absent. */
export interface TimelineMark {
  readonly class: string
  readonly from: number
  readonly to?: number
  readonly title?: string
  /** The vertical position. Overlapping bars are drawn in separate lanes. */
  readonly lane?: number
  /** The label, shown only if the bar is wide enough. */
  readonly text?: string
}

export const toWindowPercent = (at: number, { from, to }: TimeWindow): number =>
  Math.min(100, Math.max(0, ((at - from) / (to - from)) * 100))

interface TicksProps extends TimeWindow {
  /** Formats a tick's label. */
  readonly formatLabel: (at: number) => string
  readonly step?: number
  readonly firstTickAt?: number
}

export function Ticks({
  from,
  to,
  formatLabel,
  step = (to - from) / DEFAULT_TICK_COUNT,
  firstTickAt = from + step / 2,
}: TicksProps): JSX.Element {
  const at = Array.from(
    { length: Math.floor((to - firstTickAt) / step) + 1 },
    (_, index) => firstTickAt + index * step,
  )
  return (
    <div class="ticks" aria-hidden="true">
      {at.map((each) => (
        <span key={each} style={`left:${toWindowPercent(each, { from, to })}%`}>
          {formatLabel(each)}
        </span>
      ))}
    </div>
  )
}

/** A step area chart of `counts`. */
export function AreaChart({
  counts,
  most = Math.max(...counts, 1),
  ...rest
}: {
  readonly counts: readonly number[]
  readonly most?: number
  readonly class: string
}): JSX.Element {
  const steps = counts
    .map((count, index) => `V${(100 - (100 * count) / most).toFixed(1)}H${index + 1}`)
    .join('')
  return (
    <svg
      {...rest}
      viewBox={`0 0 ${counts.length} 100`}
      preserveAspectRatio="none"
      aria-hidden="true"
    >
      <path d={`M0 100${steps}V100Z`} />
    </svg>
  )
}

/**
 * Creates a bar for each hold, stripes since the last renewal if one was missed, and a cross where
 * the lease was lost.
 */
export function createMarks(
  bars: readonly TimelineBar[],
  now: number,
  formatTitle = ({ owner }: TimelineBar): string => owner,
): TimelineMark[] {
  return bars.flatMap((bar) => {
    const { owner, from, to = now, lane, hadWaiters, end, renewedAt } = bar
    const title = formatTitle(bar)
    const isLost = end === 'lost' || end === 'taken away'
    const lost = isLost ? ' lost' : ''
    return [
      { class: `bar${hadWaiters ? '' : ' calm'}${lost}`, from, to, title, lane, text: owner },
      ...(renewedAt === undefined
        ? []
        : [{ class: `late-bar${lost}`, from: renewedAt, to, title, lane }]),
      ...(isLost ? [{ class: 'cross at-end', from: to, title }] : []),
    ]
  })
}

/**
 * A compact process name. Truncates the start, because pod names such as `checkout-7f9c4d8b5-x2x4k`
 * differ at the end. Omits `pid 1`, which every container has.
 */
export function ProcessName({ text }: { readonly text: string }): JSX.Element {
  const [, first, last] = /^(\S*?)([^-\s]*(?:\s[^]*)?)$/.exec(text.replace(/ pid 1(?!\d)/, ''))!
  return (
    <bdi class="short" title={text}>
      <span>{first}</span>
      <span>{last}</span>
    </bdi>
  )
}

interface TrackProps {
  readonly marks: readonly TimelineMark[]
  readonly holdsPerBucket?: readonly number[] | undefined
  readonly waitersPerBucket?: readonly number[] | undefined
  readonly window: TimeWindow
}

export function Track({
  marks,
  holdsPerBucket,
  waitersPerBucket,
  window,
}: TrackProps): JSX.Element {
  return (
    <span class={marks.some(({ lane = 0 }) => lane > 0) ? 'track lanes' : 'track'}>
      {holdsPerBucket && (
        <AreaChart class={waitersPerBucket ? 'density' : 'density calm'} counts={holdsPerBucket} />
      )}
      {marks
        .filter(({ from, to = from }) => to > window.from && from <= window.to)
        .map(({ from, to = from, lane = 0, text, ...rest }, index) => {
          const left = toWindowPercent(from, window)
          const width = toWindowPercent(to, window) - left
          const style = `left:${left}%;${width > 0 ? `width:${width}%;` : ''}${lane > 0 ? `top:${lane * 6}px` : ''}`
          return (
            <i key={index} {...rest} style={style}>
              {width > 5 && text !== undefined && <ProcessName text={text} />}
            </i>
          )
        })}
      {waitersPerBucket && (
        <AreaChart
          class="waits"
          counts={waitersPerBucket}
          most={Math.max(5, ...waitersPerBucket)}
        />
      )}
    </span>
  )
}
