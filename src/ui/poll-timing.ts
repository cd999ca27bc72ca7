/** The polling times from which both the dashboard's server and its page derive their own. */

/** How often the page asks for a snapshot, and the server reads the locks. */
export const POLL_INTERVAL_MS = 1000

/**
 * The longest interval between polls that still counts as continuous observation. After a longer
 * gap, it is unknown how a hold ended or whether contention lasted. Listing very many locks can
 * take this long.
 */
export const MAX_POLL_GAP_MS = 30_000
