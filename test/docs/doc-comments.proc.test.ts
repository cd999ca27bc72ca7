/** Checks the hover documentation in the declarations that `tsc` emits during the build. */

import { spawnSync } from 'node:child_process'
import {
  globSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join, resolve } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'

interface Declaration {
  readonly name: string
  readonly file: string
  /** The statement, with each doc comment replaced by `DOC` or `DOC_WITH_EXAMPLE`. */
  readonly text: string
  readonly hasDocComment: boolean
  readonly hasExample: boolean
  /** Whether it is a function or a class that is exported as a value, and not only as a type. */
  readonly isCallable: boolean
}

const DOC = '/** */'
const DOC_WITH_EXAMPLE = '/** @example */'
const DECLARATION =
  /^export (?:default |declare |abstract )*(?:class|const|function|interface|type) (\w+)/
const EXPORT_LIST = /^export (?:type )?(?:\{([^}]*)\}|\*)(?: from '(.+)\.ts')?/
/** Types that only describe the shape of a driver or runtime need no comment on each member. */
const STRUCTURAL_TYPES = /^\.types[\\/](?:backends|runtime)[\\/]/

const manifest = JSON.parse(readFileSync('package.json', 'utf8')) as {
  readonly exports: Record<string, string>
}
const entryPoints = new Map(
  Object.entries(manifest.exports)
    .filter(([, file]) => file.endsWith('.js'))
    .map(([path, file]) => [
      path.replace('.', 'holdfast'),
      join(file.replace(/dist(.+)\.js$/, '.types$1.d.ts')),
    ]),
)

/** Returns the declarations that a file exports, one per overload, following re-exports. */
function readExports(file: string): Declaration[] {
  const statements = readFileSync(file, 'utf8')
    .replaceAll(/\/\*\*[^]*?\*\//g, (doc) =>
      /^ *\* @example\b/m.test(doc) ? DOC_WITH_EXAMPLE : DOC,
    )
    .split(/^(?=[a-z])/m)
  return statements.flatMap((text, index) => {
    const previous = statements[index - 1] ?? ''
    const hasExample = previous.endsWith(`${DOC_WITH_EXAMPLE}\n`)
    const hasDocComment = hasExample || previous.endsWith(`${DOC}\n`)
    const name = DECLARATION.exec(text)?.[1]
    const isCallable = /^export (?:default |declare |abstract )*(?:class|function) /.test(text)
    if (name !== undefined) return { name, file, text, hasDocComment, hasExample, isCallable }
    const [, list, from] = EXPORT_LIST.exec(text) ?? []
    if (from === undefined) return []
    const available = readExports(join(dirname(file), `${from}.d.ts`))
    if (list === undefined) return available
    return [...list.matchAll(/(?:type )?(\w+)(?: as (\w+))?/g)].flatMap(([, original, alias]) => {
      const matches = available.filter((declaration) => declaration.name === original)
      if (matches.length === 0) throw new Error(`${file}: found no declaration of ${original}`)
      return matches.map((declaration) => ({
        ...declaration,
        name: alias ?? declaration.name,
        isCallable: declaration.isCallable && !text.startsWith('export type '),
      }))
    })
  })
}

/** Returns the members without one of `docs`, apart from constructors and an error's `name`. */
function findMembersWithout(docs: readonly string[], { name, text }: Declaration): string[] {
  if (!/^export (?:declare )?(?:class|interface) /.test(text)) return []
  const lines = text.split('\n')
  return lines
    .filter((line, index) => /^ {4}[\w'[$]/.test(line) && !docs.includes(lines[index - 1]!.trim()))
    .filter((line) => !line.startsWith('    constructor('))
    .filter((line) => !(name.endsWith('Error') && line.startsWith('    readonly name')))
    .map((line) => `${name}: ${line.trim()}`)
}

/** Returns the code of each `@example` in `src/`, with a file name that identifies its source. */
function readExamples(): { readonly fileName: string; readonly code: string }[] {
  return globSync('src/**/*.ts').flatMap((path) => {
    const source = readFileSync(path, 'utf8')
    return [...source.matchAll(/^ *\* @example\b([^]*?)(?=^ *\* @|^ *\*\/)/gm)].map((match) => {
      const line = source.slice(0, match.index).split('\n').length
      const code = /```ts\n([^]*?)```/.exec(match[1]!.replaceAll(/^ *\* ?/gm, ''))?.[1]
      if (code === undefined) throw new Error(`${path}:${line}: the example has no ts block`)
      return {
        fileName: `${path.replaceAll(/[\\/]/g, '_')}.${line}.mts`,
        code: code.replaceAll(String.raw`*\/`, '*/'),
      }
    })
  })
}

test.each([...entryPoints])('every export of %s has a doc comment', (_, file) => {
  const declarations = readExports(file)
  expect(declarations.length).toBeGreaterThan(0)
  const undocumented = declarations.filter(({ hasDocComment }) => !hasDocComment)
  expect(undocumented.map(({ name }) => name).join(', ')).toBe('')
})

test.each(['holdfast', 'holdfast/file', 'holdfast/store'])(
  'every member and overload in %s has a doc comment',
  (entryPoint) => {
    const declarations = readExports(entryPoints.get(entryPoint)!).filter(
      ({ file }) => !STRUCTURAL_TYPES.test(file),
    )
    expect(
      declarations.flatMap((each) => findMembersWithout([DOC, DOC_WITH_EXAMPLE], each)),
    ).toEqual([])
  },
)

test.each([...entryPoints])('every function and class of %s has an example', (_, file) => {
  const callables = readExports(file).filter(({ isCallable }) => isCallable)
  expect(callables.filter(({ hasExample }) => !hasExample).map(({ name }) => name)).toEqual([])
})

test('every member and overload of Locks has an example', () => {
  const locks = readExports(entryPoints.get('holdfast')!).find(({ name }) => name === 'Locks')!
  expect(locks.text).toContain('    run<T>(')
  expect(findMembersWithout([DOC_WITH_EXAMPLE], locks)).toEqual([])
})

test('every @example compiles on its own', () => {
  const project = mkdtempSync(join(tmpdir(), 'holdfast-examples-'))
  onTestFinished(() => rmSync(project, { recursive: true, force: true }))
  // Examples can import holdfast from the inner node_modules, and the drivers from the outer one.
  const sources = join(project, 'examples')
  mkdirSync(join(sources, 'node_modules'), { recursive: true })
  symlinkSync(resolve('node_modules'), join(project, 'node_modules'), 'junction')
  symlinkSync(resolve('.'), join(sources, 'node_modules/holdfast'), 'junction')
  const examples = readExamples()
  expect(examples.length).toBeGreaterThan(30)
  for (const { fileName, code } of examples) writeFileSync(join(sources, fileName), code)
  const compilerOptions = {
    target: 'es2023',
    module: 'nodenext',
    lib: ['es2023', 'esnext.disposable'],
    types: ['node'],
    strict: true,
    skipLibCheck: true,
    noEmit: true,
  }
  writeFileSync(join(sources, 'tsconfig.json'), JSON.stringify({ compilerOptions }))
  const compiler = resolve('node_modules/typescript/bin/tsc')
  const { status, stdout } = spawnSync(process.execPath, [compiler], {
    cwd: sources,
    encoding: 'utf8',
  })
  expect(stdout).toBe('')
  expect(status).toBe(0)
})
