/** Lists every public export with its type, and every options type, from the built declarations. */
import { globSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

const TYPES = '.types'

function textOf(path: string): string {
  return readFileSync(path, 'utf8')
    .replaceAll(/ *\/\*\*[\s\S]*?\*\/\n/g, '')
    .replaceAll(/^ +(?:#private|private ).*\n/gm, '')
}

/** The names that a file exports, with their declarations. */
function exportsOf(file: string): Map<string, string> {
  const text = textOf(join(TYPES, file.replace(/\.ts$/, '.d.ts')))
  const found = new Map<string, string>()
  // Each statement begins at the start of a line.
  for (const statement of text.split(/^(?=[a-z])/m)) {
    const [, isType, names, from] =
      /^export (type )?(?:\{([^}]*)\}|\*) from '(.+)'/.exec(statement) ?? []
    const [, name] =
      /^export (?:declare )?(?:abstract )?(?:class|const|function|interface|type) (\w+)/.exec(
        statement,
      ) ?? []
    if (name !== undefined)
      found.set(name, `${found.get(name) ?? ''}${statement.replace(/^export (?:declare )?/, '')}`)
    if (from === undefined) continue
    const others = exportsOf(join(dirname(file), from))
    const chosen =
      names?.split(',').map((each) =>
        each
          .trim()
          .replace(/^type /, '')
          .split(' as '),
      ) ?? [...others.keys()].map((each) => [each])
    for (const [own = '', shown = own] of chosen) {
      const declaration = others.get(own) ?? `${own}\n`
      // A class that is exported only as a type has no public constructor.
      found.set(
        shown,
        isType ? declaration.replace(/^ +constructor\([^]*?\);\n/m, '') : declaration,
      )
    }
  }
  return found
}

/** Adds the options types of calls, even if they are not exported. */
function withOptions(
  names: Map<string, string>,
  all: ReadonlyMap<string, string>,
): Map<string, string> {
  // This loop also reads what it adds.
  for (const [, text] of names)
    for (const [name] of text.matchAll(/\b\w+Options\b/g))
      if (!names.has(name) && all.has(name)) names.set(name, `(not exported) ${all.get(name)}`)
  return names
}

export function publicApi(): string {
  const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    readonly exports: Record<string, string>
  }
  const options = globSync(`${TYPES}/**/*.d.ts`).flatMap((path) =>
    [...textOf(path).matchAll(/^(?:export )?(interface (\w+Options) [^]*?^\}\n)/gm)].map(
      ([, text, name]) => [name!, text!] as const,
    ),
  )
  const all = new Map(options)
  return Object.entries(exports)
    .filter(([, file]) => file.endsWith('.js'))
    .map(([path, file]) => {
      const names = [
        ...withOptions(exportsOf(file.replace('./dist/', '').replace('.js', '.ts')), all),
      ].sort(([one], [other]) => (one < other ? -1 : 1))
      return `== ${path.replace('.', 'holdfast')}\n\n${names.map(([, text]) => text).join('')}`
    })
    .join('\n')
}
