/** The info of an entry describes its owner. This file writes it for the coordinator, and formats it for people. */
import { OPEN_TRANSACTION_RECHECK_MS } from '../contract.ts'
import type { Identity } from '../runtime/runtime.ts'
import { TEXT_MAX, clean, quoted, stopwatch } from '../util/format.ts'

/** Everybody who can look at the coordinator sees this. So it has no command line, no environment and no secret. */
export interface OwnerInfo extends Identity {
  readonly label?: string
  /** A request to release has the fences of the leases that it is for. */
  readonly asks?: string
  /** Whoever takes a lock away says which one: its fence and its queue, such as `4711 lock:deploy`. */
  readonly evicts?: string
  /** How long its lease lasts without renewal, in milliseconds. */
  readonly ttlMs?: number
  /** Its lease is renewed as if it lasted only this long. */
  readonly paceMs?: number
  /** How long it may hold at most. Near that end, it stops renewing. */
  readonly maxHoldMs?: number
  /** How long the caller had already waited when it queued again after losing its position. */
  readonly waitedMs?: number
  /** The lock under which the asking code runs. So people see who waits for whom. */
  readonly parentLock?: ParentLock
  /** The name of the process, as in `locked by ${holder.who}`. */
  toString(): string
}

export interface ParentLock {
  readonly name: string
  readonly fencingToken: string
}

const { HOLDFAST_NAME: name, HOLDFAST_FENCING_TOKEN: fencingToken } = process.env
/** The lock of the `holdfast run` that started this process. */
export const OUTER: ParentLock | undefined =
  name === undefined || fencingToken === undefined ? undefined : { name, fencingToken }

export function encodeWho(owner: {
  readonly [K in keyof OwnerInfo]?: OwnerInfo[K] | undefined
}): string {
  return JSON.stringify(owner)
}

/** Read the info of an entry. A program in another version may have written it, so nothing in it is trusted. */
export function decodeWho(info: string = '{}'): Partial<OwnerInfo> {
  return Object.defineProperty(parsed(info), 'toString', TO_STRING)
}

const TO_STRING = {
  value(this: Partial<OwnerInfo>): string {
    return whoText(this) ?? 'somebody'
  },
}

function parsed(info: string): Partial<OwnerInfo> {
  try {
    const value: unknown = JSON.parse(info)
    return typeof value === 'object' && value !== null ? value : {}
  } catch {
    // Text that is not JSON is shown as a label.
    return { label: info }
  }
}

/** The info of an entry as text; `undefined` when it says nothing. */
export function describeWho(info: string | undefined): string | undefined {
  return whoText(decodeWho(info))
}

/** A longer label is cut where it names a process. */
const LABEL_SHOWN = 60

/**
 * The name of a process, everywhere: `web-2 pid 4121 (nightly report)`, or `web-2 pid 4121 (alice)` if it has no label. It depends on nothing but
 * the process, so people can search for it. The values are not trusted, and this text ends up on terminals, so it is cleaned.
 */
export function whoText(owner: Partial<OwnerInfo>): string | undefined {
  const pid = plain(owner.pid)
  const place = [plain(owner.host), pid && `pid ${pid}`].filter(Boolean).join(' ')
  const label = plain(owner.label) || plain(owner.user)
  const about = label.length > LABEL_SHOWN ? `${label.slice(0, LABEL_SHOWN)}…` : label
  return place && about ? `${place} (${about})` : place || about || undefined
}

/** What is known of a holder that has stopped renewing. Only where the end of a process is noticed at once does it have a `paceMs`. */
export function silenceOf({ paceMs }: { readonly paceMs?: unknown }): string {
  return paceMs === undefined ? 'dead, frozen or cut off' : 'busy or stopped'
}

/** `has not renewed for 2:10: dead, frozen or cut off`. `undefined`: the holder has missed no renewal. */
export function troubleOf(holder: Renewing): string | undefined {
  const lateMs = unrenewedMs(holder)
  return lateMs === undefined
    ? undefined
    : `has not renewed for ${stopwatch(lateMs)}: ${silenceOf(holder.owner)}`
}

/** A duration in the info. It may be of any type, and of any size. */
export function earlierMs(part: unknown): number {
  return typeof part === 'number' && part > 0 && part < Number.MAX_SAFE_INTEGER ? part : 0
}

/** A part of the info as text. It may be of any type, and of any length. */
export function plain(part: unknown): string {
  return typeof part === 'string' || typeof part === 'number'
    ? clean(String(part).slice(0, TEXT_MAX))
    : ''
}

/** The part of a holder that tells whether it renews its lease. */
interface Renewing {
  readonly remainingMs: number
  readonly heldMs: number | undefined
  readonly retained: boolean
  /** Another program may have written it, so nothing in it is trusted. */
  readonly owner: {
    readonly ttlMs?: unknown
    readonly paceMs?: unknown
    readonly maxHoldMs?: unknown
  }
}

/**
 * The time since the last renewal, if the holder has missed one: it renews after a third of its pace, and half of it is over. A holder that may
 * not hold for longer than its lease lasts does not renew.
 */
export function unrenewedMs({
  remainingMs,
  heldMs,
  retained,
  owner,
}: Renewing): number | undefined {
  const [ttlMs, maxHoldMs] = [Number(owner.ttlMs), Number(owner.maxHoldMs ?? Infinity)]
  // The coordinator may have shortened the lease of a dead holder.
  const passedMs = Math.min(ttlMs - remainingMs, heldMs ?? Infinity)
  const isLate =
    !retained &&
    passedMs > Number(owner.paceMs ?? ttlMs) / 2 &&
    (heldMs ?? 0) + remainingMs < maxHoldMs
  return isLate ? passedMs : undefined
}

/** Whether its job is done, and not due yet. A shorter rest is that of an open transaction, whose program may be frozen. */
export function isDone({
  retained,
  remainingMs,
}: Pick<Renewing, 'retained' | 'remainingMs'>): boolean {
  return retained && remainingMs > OPEN_TRANSACTION_RECHECK_MS
}

/**
 * A command that frees a lock, ready to be copied. A holder that renews its lease is only asked, so that it can finish its work.
 *
 * @param url the server, without its password. Otherwise the command would ask another server, find nobody, and release nothing
 * @param isAsked the holder was asked already, and did not release
 * @returns undefined if the name has invisible characters, which people cannot copy
 */
export function releaseCommand(
  { name, kind }: { readonly name: string; readonly kind: string },
  holder: Renewing & { readonly fencingToken: bigint },
  url: string | undefined,
  isAsked = false,
): string | undefined {
  if (clean(name) !== name) return undefined
  const isAlive = !holder.retained && unrenewedMs(holder) === undefined
  // A lock, permits and an election may have the same name. The lock is asked first.
  const which = kind === 'lock' ? '' : ` --kind ${kind}`
  const whom =
    isAlive && !isAsked ? ` --request${which}` : ` --force --fencing-token ${holder.fencingToken}`
  const options = `${whom}${url === undefined ? '' : ` --url ${quoted(url)}`}`
  // A name that looks like an option comes last, behind `--`.
  return name.startsWith('-')
    ? `holdfast release${options} -- ${quoted(name)}`
    : `holdfast release ${quoted(name)}${options}`
}
