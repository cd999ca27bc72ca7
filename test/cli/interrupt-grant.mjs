/** Loaded into a `holdfast` process: sends it SIGTERM between the grant and the next tick. */

import { subscribe } from 'node:diagnostics_channel'

subscribe('holdfast:acquire', () => process.kill(process.pid, 'SIGTERM'))
