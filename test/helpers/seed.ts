/** Runs before every test file: gives fast-check our seed. */
import fc from 'fast-check'
import { SEED } from './effort.ts'

fc.configureGlobal({ seed: SEED })
