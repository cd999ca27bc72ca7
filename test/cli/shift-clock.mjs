/** Loaded into a `holdfast` process: its wall clock is ahead by $CLOCK_OFFSET_MS. */
const { now } = Date
Date.now = () => now() + Number(process.env.CLOCK_OFFSET_MS)
