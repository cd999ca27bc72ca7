import { existsSync, globSync, readFileSync } from 'node:fs'
import { describe, expect, test } from 'vitest'
import { channels } from '../../src/core/events.ts'
import { connect } from '../../src/index.ts'
import * as door from '../../src/index.ts'
import {
  anchorOf,
  blocksOf,
  documents,
  headingsOf,
  linksOf,
  pages,
  proseOf,
  textOf,
} from './pages.ts'

/** The whole API reference. */
const API = ['docs/api.md', ...globSync('docs/api/*.md')].map(textOf).join('\n')

/** The `words` that `text` does not name in code. If a test finds some, add them to the page that the test is about. */
function unnamed(words: Iterable<string>, text: string): string[] {
  return [...new Set(words)].filter(
    (word) => !new RegExp(`\`[^\`\n]*(?<![\\w$])${word}(?![\\w$])[^\`\n]*\``).test(text),
  )
}

/** The names of all options: the error for an unknown option lists them. */
async function optionsOf(use: (options: object) => unknown): Promise<string[]> {
  const error = await Promise.resolve()
    .then(() => use({ nonsense: 1 }))
    .then(
      () => undefined,
      (reason: unknown) => reason,
    )
  const list = /unknown option 'nonsense'; there are (.+)$/.exec((error as Error).message)?.[1]
  return list!.split(', ')
}

function codesIn(source: string): string[] {
  const text = readFileSync(source, 'utf8')
  return [...text.matchAll(/'([A-Z][A-Z_]{3,})'/g)].map(([, code]) => code!)
}

const errorCodes = codesIn('src/errors.ts')

describe('the reference', () => {
  test('names everything that the package exports', () => {
    const types = [
      ...readFileSync('src/index.ts', 'utf8').matchAll(/^export type \{([^}]+)\}/gm),
    ].flatMap(([, names]) => names!.split(',').map((name) => name.trim()))
    const all = [...Object.keys(door), ...types.filter((name) => name !== '')]
    expect(all).toContain('connect')
    expect(all).toContain('Lease')
    expect(unnamed(all, API)).toEqual([])
  })

  test('the page of the guards names everything that they export', () => {
    const all = [
      ...readFileSync('src/fencing/index.ts', 'utf8').matchAll(/^export (?:type )?\{([^}]+)\}/gm),
    ]
      .flatMap(([, names]) => names!.split(','))
      .map((name) => name.trim())
    expect(all).toContain('redisGuard')
    expect(unnamed(all, textOf('docs/fencing-tokens.md'))).toEqual([])
  })

  test.each([
    ['connect', (options: object) => connect('memory:', options)],
    ['run', (options: object) => connect('memory:').acquire('a', options)],
    ['sharing', (options: object) => connect('memory:').semaphore('a', 1).acquire(options)],
    ['jobs', (options: object) => connect('memory:').job('a', { every: 1, ...options }, () => {})],
  ])('has a page "%s", with the options of that call', async (page, use) => {
    const all = await optionsOf(use)
    const common = ['connect', 'run'].includes(page)
      ? []
      : await optionsOf((options) => connect('memory:').acquire('a', options))
    const own = all.filter((option) => !common.includes(option))
    expect(own.length).toBeGreaterThan(0)
    expect(unnamed(own, textOf(`docs/api/${page}.md`))).toEqual([])
  })

  test('names every error code, with a next step', () => {
    expect(errorCodes).toContain('LEASE_LOST')
    expect(errorCodes).toContain('STORE_FULL')
    expect(unnamed(errorCodes, textOf('docs/api/errors.md'))).toEqual([])
  })

  test('names every event', () => {
    expect(unnamed(Object.keys(channels), textOf('docs/api/events.md'))).toEqual([])
  })
})

describe('the pages of the backends', () => {
  const headings = [
    'URL and options',
    'Sentinel',
    'Rights and settings',
    'Proxies',
    'Backups',
    'What is not promised',
    'Waiting and cost',
    'Versions',
  ]

  // A page may leave out a heading.
  test.each(globSync('docs/backends/*.md'))(
    '%s has the headings of all others, in their order',
    (page) => {
      const own = headingsOf(page).slice(1)
      expect(own).toEqual(headings.filter((heading) => own.includes(heading)))
    },
  )
})

describe('the documents', () => {
  test.each(documents)('%s has no link that leads nowhere', (page) => {
    const broken = linksOf(page).filter(({ path, anchor }) => {
      if (!existsSync(path)) return true
      return anchor !== undefined && !headingsOf(path).map(anchorOf).includes(anchor)
    })
    expect(broken.map(({ target }) => target)).toEqual([])
  })

  test.each(documents)('%s names no file that is not there', (page) => {
    // `git log` also shows deleted files.
    const named = [
      ...proseOf(page).matchAll(
        /(?<!git log -- |[\w./-])((?:src|test|bench|docs|examples)\/[\w./-]*\w)/g,
      ),
    ]
    expect(named.map(([, path]) => path!).filter((path) => !existsSync(path))).toEqual([])
  })

  test.each(documents)('%s names no npm script that is not there', (page) => {
    const { scripts } = JSON.parse(readFileSync('package.json', 'utf8')) as {
      scripts: Record<string, string>
    }
    const named = [...textOf(page).matchAll(/npm run (?:-s )?([\w:]+)/g)].map(
      ([, script]) => script!,
    )
    expect(named.filter((script) => !(script in scripts))).toEqual([])
  })

  // Behind an empty line, a row of a table is shown as text.
  test.each(documents)('%s has no table with a gap', (page) => {
    expect(proseOf(page).match(/^\|.*\n\n+\|.*\n(?!\|[-:| ]+\n)/gm) ?? []).toEqual([])
  })

  test('say where the code of each promise is', () => {
    const text = textOf('docs/architecture.md')
    // A link to a file, then code that is in it.
    const named = [...text.matchAll(/\]\(\.\.\/([^)]+)\) `([^`]+)`/g)]
    expect(named.length).toBeGreaterThan(20)
    expect(named.filter(([, path, code]) => !readFileSync(path!, 'utf8').includes(code!))).toEqual(
      [],
    )
  })

  test('have only blocks that a test runs', () => {
    // Blocks for several machines, and those in JavaScript, have a test each in test/recipes, which counts them.
    const ofOneMachine = pages.flatMap(blocksOf).filter(({ hosts }) => !hosts)
    const languages = new Set(ofOneMachine.map(({ language }) => language))
    expect([...languages].sort()).toEqual([
      'go',
      'js',
      'mysql',
      'pgsql',
      'prisma',
      'redis',
      'sh',
      'sql',
      'ts',
    ])
  })

  test('have only Go code that is part of the program which the etcd tests run', () => {
    const program = textOf('test/backends/etcd/go/main.go')
    for (const { language, code } of pages.flatMap(blocksOf))
      expect(language !== 'go' || program.includes(code), code).toBe(true)
  })

  test('are all in the index', () => {
    const listed = linksOf('docs/README.md').map(({ path }) => path)
    expect(pages.filter((page) => page !== 'docs/README.md' && !listed.includes(page))).toEqual([])
  })

  test('say that no format has changed. The first change needs a table in docs/upgrading.md: the formats of each version', () => {
    const files = [
      'redis/queue.lua',
      'postgres/schema.ts',
      'etcd/records.ts',
      'cas/codec.ts',
      'file/log.ts',
    ]
    const formats = files.map(
      (file) => /(?:FORMAT|VERSION) = (\d+)/.exec(textOf(`src/backends/${file}`))![1],
    )
    expect(formats).toEqual(files.map(() => '1'))
  })

  test('use every example', () => {
    const used = new Set(pages.flatMap((page) => linksOf(page).map(({ path }) => path)))
    expect(globSync('examples/*.ts').filter((path) => !used.has(path))).toEqual([])
  })

  test('begin with what fits on one screen, and leads to the limits', () => {
    const [first] = textOf('README.md').split('\n## ')
    expect(first!.split('\n').length).toBeLessThan(35)
    expect(first).toContain('#what-is-not-promised')
  })
})
