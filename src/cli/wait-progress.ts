/** Tells people why they wait. The library says that in an event, and this file adds the commands that help. */
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { HoldfastEvents } from '../core/events.ts'
import { commandsIn } from './format-lock.ts'
import { isWatched, redraw, say, settle } from './output.ts'

/** A line is printed if the place, the holders or the advice have changed. Without a terminal, also at least this often. */
const TELL_MS = 60_000

/** @returns call this when the wait has ended */
export function tellOfWait(): () => void {
  let told = ''
  const hear = (message: unknown): void => {
    const event = message as HoldfastEvents['holdfast:slow-acquire']
    const { position, holders, waitedMs, message: text } = event
    const [line = '', ...advice] = [...text.split('\n'), ...commandsIn(event)]
    const minute = isWatched() ? '' : Math.floor(waitedMs / TELL_MS)
    const now = [
      minute,
      position,
      advice.length,
      ...holders.map(({ fencingToken }) => fencingToken),
    ].join()
    const news = isWatched() ? advice : [[line, ...advice].join('\n')]
    if (now !== told) for (const each of news) say(each, { type: 'lock.waiting', ...event })
    told = now
    if (isWatched()) redraw(line)
  }
  subscribe('holdfast:slow-acquire', hear)
  return () => {
    unsubscribe('holdfast:slow-acquire', hear)
    settle()
  }
}
