/** Job options for tests that run on the real clock. */

/** The offset from UTC, in hours, at which the local time is between 12:00 and 13:00. */
const noonOffset = 12 - new Date().getUTCHours()

/** A time zone in which it is about noon. The `Etc/GMT` zones have inverted signs. */
export const NOON_TIME_ZONE = `Etc/GMT${noonOffset > 0 ? '-' : '+'}${Math.abs(noonOffset)}`

/** A daily schedule that has no occurrence during a test. */
export const DAILY = { cron: '@daily', timeZone: NOON_TIME_ZONE } as const
