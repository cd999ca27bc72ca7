/** Runs rolldown.config.ts. Rolldown's own command would list 170 files after each build. */
import { build } from 'rolldown'
import { loadConfig } from 'rolldown/config'

// The first build empties dist/, so they must not run concurrently.
for (const options of await loadConfig('rolldown.config.ts')) await build(options)
