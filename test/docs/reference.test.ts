import { existsSync, globSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { STATUSES } from '../../src/admin/statuses.ts'
import { channels } from '../../src/core/lease/events.ts'
import {
  connect,
  HoldfastError,
  type HoldfastErrorCode,
  httpStatus,
  LeaseLostError,
  LockBusyError,
  StaleFencingTokenError,
} from '../../src/index.ts'
import {
  toAnchor,
  readCodeBlocks,
  documents,
  readHeadings,
  readLinks,
  pages,
  readProse,
  readSection,
  readPage,
} from '../../tools/docs/pages.ts'

/** The names of all options: the error for an unknown option lists them. */
async function listAcceptedOptions(call: (options: object) => unknown): Promise<string[]> {
  const error = await Promise.resolve()
    .then(() => call({ nonsense: 1 }))
    .then(
      () => undefined,
      (reason: unknown) => reason,
    )
  const list = /unknown option 'nonsense'; expected one of: (.+)$/.exec(
    (error as Error).message,
  )?.[1]
  return list!.split(', ')
}

function findAll(text: string, pattern: RegExp): string[] {
  return [...new Set([...text.matchAll(pattern)].map(([, match]) => match!))]
}

const errorCodes = findAll(readPage('src/errors/errors.ts'), /'([A-Z][A-Z_]{3,})'/g)

/** The names that each entry point exports, from the list that manual.test.ts keeps current. */
const exportsByEntryPoint = new Map(
  readPage('test/public-api.txt')
    .split(/^== /m)
    .slice(1)
    .map((part) => [
      part.slice(0, part.indexOf('\n')),
      findAll(part, /^(?:class|const|function|interface|type) (\w+)/gm),
    ]),
)

// These check the committed pages. api-reference.proc.test.ts checks that they are up to date.
describe('the API reference', () => {
  const getApiPage = (name: string): string => `docs/api/${name}.md`
  const headings = globSync('docs/api/*.md').flatMap(readHeadings)

  test.each([...exportsByEntryPoint])('documents every export of %s', (entryPoint, names) => {
    // The main entry point has several pages. Each other one has a page that links its re-exports.
    const page =
      entryPoint === 'holdfast' ? undefined : getApiPage(entryPoint.replace('holdfast/', ''))
    const documented = [
      ...(page ? readHeadings(page) : headings).map((text) => text.replace(/^\w+ |\(\)$/, '')),
      ...(page ? findAll(readPage(page).split('## Re-exports')[1] ?? '', /\[`(\w+)`\]/g) : []),
    ]
    expect(names.length).toBeGreaterThan(0)
    expect(names.filter((name) => !documented.includes(name))).toEqual([])
  })

  const memory = connect('memory:')
  const job = memory.job('a', { cron: '@daily' }, () => {})
  test.each<[string, string, (options: object) => unknown]>([
    ['connect', 'ConnectOptions', (options) => connect('memory:', options)],
    ['locks', 'AcquireOptions', (options) => memory.acquire('a', options)],
    ['locks', 'SemaphoreOptions', (options) => memory.semaphore('a', 1).acquire(options)],
    [
      'elections',
      'CampaignOptions',
      (options) => memory.election('a').campaign({ onStartedLeading() {}, ...options }),
    ],
    ['jobs', 'JobOptions', (options) => memory.job('a', { cron: '@daily', ...options }, () => {})],
    ['jobs', 'JobStartOptions', (options) => job.start(options)],
    ['jobs', 'JobRunOptions', (options) => job.run(options)],
  ])('%s.md has every option that a call accepts as %s', async (page, type, call) => {
    const section = readSection(getApiPage(page), `interface ${type}`)
    const documented = findAll(section, /(?:^### \w+\.|\[`)([a-z]\w*)/gm)
    expect(documented.sort()).toEqual((await listAcceptedOptions(call)).sort())
  })

  test('explains every error code in one list', () => {
    expect(errorCodes).toEqual(expect.arrayContaining(['LEASE_LOST', 'STORE_FULL']))
    const list = readSection(getApiPage('errors'), 'type HoldfastErrorCode')
    expect(findAll(list, /^- `(\w+)`/gm).sort()).toEqual(errorCodes.toSorted())
  })

  test('explains every warning code', () => {
    const source = globSync('src/**/*.ts').map(readPage).join('\n')
    const codes = findAll(
      source,
      /(?:[.#]warn(?:Sync|Hourly|Once)?\(\s*|code: (?='\w*DEADLOCK'))'([A-Z_]+)'/g,
    )
    expect(codes).toEqual(expect.arrayContaining(['SLOW_ACQUIRE', 'SELF_DEADLOCK']))
    const documented = findAll(readPage(getApiPage('warnings')), /^- `HOLDFAST_(\w+)`/gm)
    expect(documented.sort()).toEqual(codes.sort())
  })

  test('has a heading for every event', () => {
    const documented = readHeadings(getApiPage('events')).filter((text) =>
      text.startsWith('holdfast:'),
    )
    expect(documented).toEqual(Object.keys(channels))
  })

  test.each(globSync('docs/api/*.md'))('%s has no two headings with the same anchor', (page) => {
    const anchors = readHeadings(page).map(toAnchor)
    expect(anchors.filter((anchor, index) => anchors.indexOf(anchor) !== index)).toEqual([])
  })
})

test('the guides list every error code, with its HTTP status', () => {
  const errorsWithFields = [
    new LockBusyError('a'),
    new LeaseLostError('a', 'expired', 1n, 'ended.'),
    new StaleFencingTokenError('a', 1n, 2n),
  ]
  const createError = (code: string): HoldfastError =>
    errorsWithFields.find((error) => error.code === code) ??
    new HoldfastError(code as HoldfastErrorCode, 'a', 'failed')
  const rows = findAll(pages.map(readProse).join('\n'), /^\| (`[A-Z_]+` \| \d+) \|/gm)
  const expected = errorCodes.map((code) => `\`${code}\` | ${httpStatus(createError(code))}`)
  expect(rows.sort()).toEqual(expected.sort())
})

// snippets.proc.test.ts compiles and runs its code blocks.
describe('llms.txt', () => {
  const text = readPage('llms.txt')

  test('names every error code, and no other', () => {
    expect(errorCodes.filter((code) => !text.includes(`\`${code}\``))).toEqual([])
    const listed = findAll(
      findAll(text, /^- (`[A-Z_]+`[^:]*)/gm).join(),
      /`(?!HOLDFAST_)([A-Z_]+)`/g,
    )
    expect(listed.filter((code) => !errorCodes.includes(code))).toEqual([])
  })

  test('names every status that needs attention', () => {
    const problems = Object.entries(STATUSES).filter(([, { severity }]) => severity !== 'normal')
    expect(problems.filter(([status]) => !text.includes(`\`${status}\``))).toEqual([])
  })

  test('lists the options of acquire', async () => {
    const listed = findAll(text, /^- `([a-z]\w*)`:/gm).filter((name) => !(name in STATUSES))
    const accepted = await listAcceptedOptions((options) =>
      connect('memory:').acquire('a', options),
    )
    expect(listed.sort()).toEqual(accepted.sort())
  })

  test('names only methods, functions and events that exist', async () => {
    await using locks = connect('memory:')
    const lease = await locks.acquire('a')
    const exported = [...exportsByEntryPoint.values()].flat()
    expect([
      ...findAll(text, /\blocks\.(\w+)/g).filter((name) => !(name in locks)),
      ...findAll(text, /\b(?:lease|term)\.(\w+)/g).filter((name) => !(name in lease)),
      ...findAll(text, /`(\w+(?=\()|\w+Guard|\w+Conditions)/g).filter(
        (name) => !exported.includes(name),
      ),
      ...findAll(text, /'(holdfast:[\w-]+)'/g).filter((name) => !(name in channels)),
    ]).toEqual([])
  })
})

describe.each(globSync('docs/backends/*.md', { exclude: ['**/README.md'] }))('%s', (page) => {
  test('has an example of connect', () => {
    expect(readCodeBlocks(page).some(({ code }) => code.includes('connect('))).toBe(true)
  })

  test('has the headings that it shares with another backend in the same order', () => {
    const own = readHeadings(page)
    for (const other of globSync('docs/backends/*.md').map(readHeadings))
      expect(own.filter((text) => other.includes(text))).toEqual(
        other.filter((text) => own.includes(text)),
      )
  })
})

describe('the documents', () => {
  test.each(documents)('%s has no link that leads nowhere', (page) => {
    const broken = readLinks(page).filter(({ path, anchor }) => {
      if (!existsSync(path)) return true
      return anchor !== undefined && !readHeadings(path).map(toAnchor).includes(anchor)
    })
    expect(broken.map(({ target }) => target)).toEqual([])
  })

  test.each(documents)('%s names no file that is not there', (page) => {
    // `git log` also shows deleted files.
    const named = [
      ...readProse(page).matchAll(
        /(?<!git log -- |[\w./-])((?:src|test|bench|docs|examples)\/[\w./-]*\w)/g,
      ),
    ]
    expect(named.map(([, path]) => path!).filter((path) => !existsSync(path))).toEqual([])
  })

  test.each(documents)('%s names no npm script that is not there', (page) => {
    const { scripts } = JSON.parse(readFileSync('package.json', 'utf8')) as {
      scripts: Record<string, string>
    }
    const named = [...readPage(page).matchAll(/npm run (?:-s )?([\w:]+)/g)].map(
      ([, script]) => script!,
    )
    expect(named.filter((script) => !(script in scripts))).toEqual([])
  })

  // Behind an empty line, a row of a table is shown as text.
  test.each(documents)('%s has no table with a gap', (page) => {
    expect(readProse(page).match(/^\|.*\n\n+\|.*\n(?!\|[-:| ]+\n)/gm) ?? []).toEqual([])
  })

  test('show contributors a test that really runs', () => {
    const excerpts = documents.flatMap((page) =>
      findAll(readPage(page), /^```ts excerpt.*\n(test\([^]*?)^```$/gm),
    )
    const source = readPage('test/core/wait/waiting.test.ts')
    expect(excerpts.filter((excerpt) => !source.includes(excerpt))).toEqual([])
  })

  test.each(documents)('%s quotes only code that is in the file which it links to', (page) => {
    // A link to a source file, then code that is in it.
    const quoted = [...readProse(page).matchAll(/\]\(([\w./-]+)(?<!\.md)\) `([^`]+)`/g)]
    const readSource = (path: string): string => readPage(join(dirname(page), path))
    expect(quoted.filter(([, path, code]) => !readSource(path!).includes(code!))).toEqual([])
  })

  test('have only blocks that a test runs', () => {
    // Blocks for several machines, and those in JavaScript, have a test each in test/docs/recipes, which
    // counts them. test/telemetry/alerts.proc.test.ts runs the block in YAML.
    const singleHostBlocks = pages.flatMap(readCodeBlocks).filter(({ isMultiHost }) => !isMultiHost)
    const tested = ['go', 'js', 'mysql', 'pgsql', 'prisma', 'redis', 'sh', 'sql', 'ts', 'yaml']
    expect(singleHostBlocks.filter(({ language }) => !tested.includes(language))).toEqual([])
  })

  test('have only Go code that is part of the program which the etcd tests run', () => {
    const program = readPage('test/backends/etcd/go/main.go')
    for (const { language, code } of pages.flatMap(readCodeBlocks))
      expect(language !== 'go' || program.includes(code), code).toBe(true)
  })

  test('are all in the index', () => {
    const listed = readLinks('docs/README.md').map(({ path }) => path)
    expect(pages.filter((page) => page !== 'docs/README.md' && !listed.includes(page))).toEqual([])
  })

  test("are all in the README's table", () => {
    const listed = readLinks('README.md').map(({ path }) => path)
    const guides = globSync(['docs/*.md', 'docs/backends/*.md'])
    expect(guides.filter((page) => !listed.includes(page))).toEqual([])
  })

  test('say that no format has changed. The first change needs a table in docs/production.md: the formats of each version', () => {
    const files = [
      'backends/redis/queue/queue.lua',
      'backends/postgres/schema.ts',
      'backends/etcd/queue/records.ts',
      'store/codec.ts',
      'backends/file/segments.ts',
    ]
    const formats = files.map(
      (file) => /(?:FORMAT|VERSION) = (\d+)/.exec(readPage(`src/${file}`))![1],
    )
    expect(formats).toEqual(files.map(() => '1'))
  })

  test('use every example', () => {
    const used = new Set(pages.flatMap((page) => readLinks(page).map(({ path }) => path)))
    expect(globSync('examples/*.ts').filter((path) => !used.has(path))).toEqual([])
  })

  test('list every example in the index of examples/', () => {
    const listed = readLinks('examples/README.md').map(({ path }) => path)
    expect(globSync('examples/{*,*/main}.ts').filter((path) => !listed.includes(path))).toEqual([])
  })

  test('begin with what fits on one screen', () => {
    const [first] = readPage('README.md').split('\n## ')
    expect(first!.split('\n').length).toBeLessThan(35)
  })
})
