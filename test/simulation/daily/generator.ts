/**
 * Generates several days in the life of a daily job: deploys that change its time zone, removals,
 * triggers, crashes and network faults. Most steps are close to an occurrence.
 */

import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../../src/util/time-units.ts'
import { generateSingleServerPlan } from '../memory/plan.ts'
import type { Plan } from '../plan.ts'
import { Random } from '../random.ts'
import { LocalCalendar, QUARTER_HOUR_MS } from './calendar.ts'
import { type DailyPlan, MAX_RUN_MS, type Step } from './plan.ts'

/** This process never starts the job. */
const OPERATOR = 'operator'
const STREAM_ID = 14_000
const REMOVALS_STREAM_ID = 14_002
const DAY_COUNT = 5
/** No two are exactly 24 hours apart, so an instant is the occurrence of only one date. */
const ZONES = [
  'Pacific/Pago_Pago',
  'America/Los_Angeles',
  'America/Santiago',
  'America/St_Johns',
  'America/Nuuk',
  'UTC',
  'Europe/London',
  'Europe/Berlin',
  'Asia/Kolkata',
  'Asia/Kathmandu',
  'Australia/Lord_Howe',
  'Pacific/Chatham',
  'Pacific/Kiritimati',
]
/** 25 hours apart. */
const FARTHEST_ZONES = ['Pacific/Pago_Pago', 'Pacific/Kiritimati']
/** When summer time begins and ends. Santiago and Nuuk change at midnight, Lord Howe by 30 min. */
const CLOCK_CHANGES = [
  { dates: ['2026-03-08', '2026-11-01'], zones: ['America/Los_Angeles', 'America/St_Johns'] },
  {
    dates: ['2026-03-29', '2026-10-25'],
    zones: ['Europe/Berlin', 'Europe/London', 'America/Nuuk'],
  },
  { dates: ['2026-04-05', '2026-09-06'], zones: ['America/Santiago'] },
  { dates: ['2026-04-05', '2026-09-27'], zones: ['Pacific/Chatham'] },
  { dates: ['2026-04-05', '2026-10-04'], zones: ['Australia/Lord_Howe'] },
]
const EVERY_DAY = [0, 1, 2, 3, 4, 5, 6]
const OPTIONS = ['removals', 'triggers', 'crashes', 'network', 'immediately']

/** Generates a plan without the usual processes, so that it runs wherever a model does. */
export function generateDailyPlan(seed: number): Plan {
  const random = new Random(seed, STREAM_ID)
  const clockChange = random.pick(CLOCK_CHANGES)
  const zones = random.chance(0.15)
    ? FARTHEST_ZONES
    : [random.pick(clockChange.zones), random.pick(ZONES), random.pick(ZONES)]
  const from = Date.parse(random.pick(clockChange.dates)) - random.integer(24, 84) * HOUR_MS
  const until = from + DAY_COUNT * DAY_MS
  // Clocks change between 23:00 and 04:00.
  const quarterHours = random.chance(0.7) ? random.integer(92, 111) % 96 : random.integer(0, 95)
  const timeOfDayMs = quarterHours * QUARTER_HOUR_MS
  const schedule = {
    timeOfDayMs,
    weekdays: random.chance(0.8) ? EVERY_DAY : [0, ...random.subset(EVERY_DAY.slice(1), 0.5)],
  }
  const calendar = new LocalCalendar(schedule)
  const occurrences = calendar
    .listDates(from, until)
    .flatMap((date) => zones.map((zone) => calendar.getTime(date, zone)))
    .filter((at) => from < at && at < until)
  const features = random.subset(OPTIONS, 0.45)
  const replicas = ['p1', 'p2', 'p3'].slice(0, random.integer(1, 3))
  const setting = { random, features, zones, replicas, occurrences, from, until }
  const steps = [
    ...generateSteps(setting),
    ...generateUnseenRemovals({ ...setting, random: new Random(seed, REMOVALS_STREAM_ID) }),
  ]
  const daily: DailyPlan = {
    schedule,
    from,
    until,
    attempts: random.integer(1, 3),
    backoffMs: random.pick([1000, MINUTE_MS, HOUR_MS, 5 * HOUR_MS]),
    failureRate: random.pick([0, 0.5, 0.9]),
    // Nearly all the cost of a schedule is in these polls. The library's interval is five minutes.
    pollMs: random.chance(0.05) ? 5 * MINUTE_MS : HOUR_MS,
    hasServerClock: random.chance(0.7),
    hasSecondJob: random.chance(0.2),
    steps: steps.toSorted((a, b) => a.at - b.at),
  }
  const knobs = [{ file: 'jobs/scheduler.ts', name: 'MAX_POLL_INTERVAL_MS', value: daily.pollMs }]
  return { ...generateSingleServerPlan(seed), processes: [], faults: [], knobs, features, daily }
}

interface Setting extends Pick<DailyPlan, 'from' | 'until'> {
  readonly random: Random
  readonly features: readonly string[]
  readonly zones: readonly string[]
  readonly replicas: readonly string[]
  readonly occurrences: readonly number[]
}

function generateSteps(setting: Setting): Step[] {
  const { random, features, zones, replicas, from } = setting
  const repeat = (feature: string | undefined, generate: (at: number) => Step[]): Step[] =>
    feature === undefined || features.includes(feature)
      ? Array.from({ length: random.integer(1, 3) }, () => generate(drawTime(setting))).flat()
      : []
  const firstZone = random.pick(zones)
  const steps = [
    ...replicas.map((process) => createStart(setting, process, from, firstZone)),
    ...repeat(undefined, (at) => generateDeploy(setting, at)),
    ...repeat('removals', (at) => generateRemoval(setting, at)),
    ...repeat('triggers', (at) => [
      random.chance(0.5)
        ? { kind: 'trigger', at, process: OPERATOR }
        : { kind: 'rerun', at, process: OPERATOR, runsBack: random.integer(0, 3) },
    ]),
  ]
  return [...steps, ...repeat('network', () => generateFault(setting, steps))]
}

/** Moves the replicas to a zone one by one. They disagree for up to days, or if one is left out. */
function generateDeploy(setting: Setting, firstAt: number): Step[] {
  const { random, features, zones, replicas } = setting
  const zone = random.pick(zones)
  const endings = ['reload', 'stop', ...(features.includes('crashes') ? ['crash', 'crash'] : [])]
  return random.subset(replicas, 0.9).flatMap((process, index): Step[] => {
    const at = firstAt + index * drawDelayMs(random)
    const kind = random.pick(endings) as 'reload' | 'stop' | 'crash'
    if (kind === 'reload') return [createStart(setting, process, at, zone)]
    const downMs = random.between(1, random.pick([1000, 1000, MINUTE_MS, 3 * HOUR_MS]))
    return [{ kind, at, process }, createStart(setting, process, at + downMs, zone)]
  })
}

/** An operator or each replica removes the job. A replica may stop it first, and return later. */
function generateRemoval(setting: Setting, firstAt: number): Step[] {
  const { random, zones, replicas } = setting
  const callers = random.pick([[OPERATOR], [OPERATOR, OPERATOR], replicas, replicas])
  const stopRate = random.pick([0, 0.5, 1])
  const absenceMs = random.pick([0, drawDelayMs(random), DAY_MS])
  const gapMs = drawDelayMs(random)
  return callers.flatMap((process, index): Step[] => {
    const at = firstAt + index * gapMs
    const removal: Step = { kind: 'remove', at, process }
    if (process === OPERATOR || !random.chance(stopRate)) return [removal]
    const restartAt = at + absenceMs + drawDelayMs(random)
    const restart = createStart(setting, process, restartAt, random.pick(zones))
    return [{ kind: 'stop', at, process }, removal, restart]
  })
}

/**
 * Removes the job before and after an occurrence, while no replica can reach the server. A trigger
 * is then still pending at the first removal.
 */
function generateUnseenRemovals(setting: Setting): Step[] {
  const { random, features, replicas, occurrences, from } = setting
  if (!features.includes('removals') || occurrences.length === 0 || !random.chance(0.2)) return []
  const dueAt = random.pick(occurrences)
  const firstAt = Math.max(from, dueAt - drawDelayMs(random))
  const secondAt = dueAt + drawDelayMs(random)
  const hasTrigger = features.includes('triggers') && firstAt - MINUTE_MS > from
  const cutAt = hasTrigger ? firstAt - MINUTE_MS : firstAt
  const forMs = secondAt - cutAt + drawDelayMs(random)
  const trigger: Step = { kind: 'trigger', at: cutAt + 1000, process: OPERATOR }
  return [
    ...replicas.map((process): Step => ({ kind: 'partition', at: cutAt, forMs, process })),
    ...(hasTrigger ? [trigger] : []),
    ...[firstAt, secondAt].map((at): Step => ({ kind: 'remove', at, process: OPERATOR })),
  ]
}

/** Generates a fault of some or all processes, which covers a step or an occurrence. */
function generateFault(setting: Setting, steps: readonly Step[]): Step[] {
  const { random, replicas, from } = setting
  const targetAt = random.chance(0.6) ? random.pick(steps).at : drawTime(setting)
  const at = Math.max(from, targetAt - drawDelayMs(random))
  const fault = {
    kind: random.pick(['partition', 'lossy'] as const),
    at,
    forMs: targetAt - at + drawDelayMs(random),
  }
  return random.subset([...replicas, OPERATOR], 0.7).map((process) => ({ ...fault, process }))
}

function createStart(setting: Setting, process: string, at: number, zone: string): Step {
  const immediately = setting.features.includes('immediately') && setting.random.chance(0.5)
  return { kind: 'start', at, process, zone, immediately }
}

/** Draws a time in the middle of the start of an attempt, during a run, or at some distance. */
function drawTime({ random, occurrences, from, until }: Setting): number {
  if (occurrences.length === 0 || random.chance(0.25)) return random.between(from, until)
  const spreadMs = random.pick([100, MAX_RUN_MS, HOUR_MS, 6 * HOUR_MS])
  return Math.max(from, random.pick(occurrences) + random.between(-0.5, 1) * spreadMs)
}

function drawDelayMs(random: Random): number {
  return random.between(1, random.pick([50, MAX_RUN_MS, 10 * MINUTE_MS, 6 * HOUR_MS, 1.5 * DAY_MS]))
}
