/**
 * Measures the cold-start cost of one lock, both as an installed package and as a single bundle.
 */

import { execFile } from 'node:child_process'
import { mkdtempSync, statSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { build } from 'rolldown'
import { RedisServer } from '../../test/harness/servers/redis.ts'
import { compare } from '../lib/compare.ts'
import { home } from '../lib/home.ts'
import { formatHead } from '../lib/page.ts'
import { peers } from '../peers/shared/packages.ts'

const run = promisify(execFile)

const COLUMNS = [
  'bundled: size, kB',
  'CPU time, ms',
  'memory, MB',
  'as a package: CPU time, ms',
  'memory, MB',
]

/** Prints CPU time rather than wall time, because CPU time hardly depends on other load. */
const PRINTS = `const { user, system } = process.cpuUsage()
console.log((user + system) / 1000, process.memoryUsage.rss() / 1e6)`

const required = (path: string): string => `require(${JSON.stringify(path)})`
type Programs = Readonly<Record<string, string>>

const createFileBackend = (
  entry: string,
): string => `const locks = ${required(resolve(entry))}.connect('file:' + process.argv[2])
    locks.acquire('a').then((lease) => { ${PRINTS}; return lease.release() })`

const onOneMachine = (): Programs => ({
  'holdfast/file': createFileBackend('dist/entry-points/file.js'),
  holdfast: createFileBackend('dist/index.js'),
  'proper-lockfile': `${required(peers.resolve('proper-lockfile'))}
    .lock(process.argv[2], { realpath: false }).then((release) => { ${PRINTS}; return release() })`,
  'Node.js alone': PRINTS,
})

const onRedis = (port: number): Programs => ({
  'holdfast/redis': `const locks = ${required(resolve('dist/entry-points/redis.js'))}.connect('redis://127.0.0.1:${port}')
    locks.acquire('a').then((lease) => { ${PRINTS}; return lease.release() }).then(() => process.exit())`,
  'redis-semaphore': `const { Redis } = ${required(resolve('node_modules/ioredis'))}
    const mutex = new (${required(peers.resolve('redis-semaphore'))}.Mutex)(new Redis(${port}), 'b')
    mutex.acquire().then(() => { ${PRINTS}; return mutex.release() }).then(() => process.exit())`,
})

/** Returns a table with the locks of one machine, and then those on Redis. */
export async function measureStart(rounds: number): Promise<string> {
  const server = await RedisServer.start()
  const rows = [formatHead(COLUMNS)]
  for (const { names, measures } of [
    await preparePrograms(onOneMachine()),
    await preparePrograms(onRedis(server.port), 'ioredis'),
  ])
    rows.push(...(await compare({ title: 'start', names, measures, rounds })))
  await server.end()
  return rows.join('\n')
}

/** @param client - The driver to bundle. Other drivers stay external, as if not installed. */
async function preparePrograms(
  programs: Programs,
  client?: string,
): Promise<{
  readonly names: readonly string[]
  readonly measures: readonly ((name: string) => Promise<readonly number[]>)[]
}> {
  const fileOf = (name: string, kind: string): string =>
    join(home, `${name.replace(/\W/g, '')}.${kind}.cjs`)
  for (const [name, text] of Object.entries(programs)) {
    writeFileSync(fileOf(name, 'package'), text)
    const output = {
      file: fileOf(name, 'built'),
      format: 'cjs',
      minify: true,
      codeSplitting: false,
    } as const
    const external = ['ioredis', 'redis', 'pg', 'postgres', 'mongodb', 'mysql2'].filter(
      (each) => each !== client,
    )
    await build({
      input: fileOf(name, 'package'),
      platform: 'node',
      external,
      output,
      logLevel: 'silent',
    })
  }
  const started = async (name: string, kind: string): Promise<number[]> => {
    const { stdout } = await run(process.execPath, [
      fileOf(name, kind),
      join(mkdtempSync(join(home, 'start-')), 'locks'),
    ])
    return stdout.trim().split(' ').map(Number)
  }
  return {
    names: Object.keys(programs),
    measures: [
      async (name) => [
        statSync(fileOf(name, 'built')).size / 1000,
        ...(await started(name, 'built')),
      ],
      (name) => started(name, 'package'),
    ],
  }
}
