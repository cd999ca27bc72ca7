/**
 * The claim timeout on a compare-and-swap store. A renewal takes two round trips there, and two more
 * after a write conflict. A client 150 ms away needs this long to survive a stall of 1 s.
 */
export const CAS_CLAIM_TIMEOUT_MS = 2000
