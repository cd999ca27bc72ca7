/** Creating a format takes far longer than using it. */
const formatsByZone = new Map<string, Intl.DateTimeFormat>()

/** Returns how far a zone's clocks are ahead of UTC at an instant. */
export function getOffsetMs(timeZone: string, at: number): number {
  const key = timeZone.toLowerCase()
  const format =
    formatsByZone.get(key) ??
    new Intl.DateTimeFormat('en-US', { timeZone, timeZoneName: 'longOffset' })
  formatsByZone.set(key, format)
  const text = format.format(at)
  const offset = /GMT([+-]\d\d:\d\d)/.exec(text)?.[1] ?? 'Z'
  return -Date.parse(`1970-01-01T00:00${offset}`)
}
