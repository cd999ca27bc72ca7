import { availableParallelism } from 'node:os'
import { parseArgs } from 'node:util'
import { expect, test } from 'vitest'
import { MODELS } from './models.ts'
import { getRedisSkipReason } from './redis/script-host.ts'
import { OPTIONS, parseSettings } from './settings.ts'

const parse = (line: string) =>
  parseSettings(parseArgs({ args: line.split(' '), options: OPTIONS }).values)
const models = Object.keys(MODELS).filter((name) => name !== 'redis' || !getRedisSkipReason())

test.for([
  ['--minutes 0.5', { models, durationMs: 30_000, workers: availableParallelism() }],
  ['--minutes 1 --workers 7 --model etcd,jobs,etcd', { models: ['etcd', 'jobs'], workers: 7 }],
  ['--minutes 1 --mutant clocks-are-one', { models, mutant: { name: 'clocks-are-one' } }],
  ['--mutant job-starts-unrecorded --seeds 42', { models: ['jobs'], seeds: [42, 42] }],
  ['--seeds 3..5', { models: ['memory'], seeds: [3, 5] }],
] as const)('%s is accepted', async ([line, settings]) => {
  expect(await parse(line)).toMatchObject(settings)
})

test.for([
  ['--minutes 0', 'use a positive number'],
  ['--minutes 5m', 'use a positive number'],
  ['--minutes Infinity', 'use a positive number'],
  ['--minutes 1 --workers 1.5', 'use a positive integer'],
  ['--minutes 1 --seeds 7', '--minutes cannot be combined with --seeds'],
  ['--coverage', '--coverage needs --minutes'],
  ['--seeds 5..3', 'use a range'],
  ['--seeds 1..', 'use a range'],
  ['--model constructor', 'expected one of: memory'],
  ['--model etcd,jobs', 'name one model'],
  ['--mutant nothing', 'unknown mutant nothing'],
] as const)('%s is rejected', async ([line, message]) => {
  await expect(parse(line)).rejects.toThrow(message)
})
