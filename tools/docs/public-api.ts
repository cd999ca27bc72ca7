/** Lists every public export with its type, and every options type, from the built declarations. */

import { globSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

const DECLARATIONS_DIR = '.types'

function readDeclarations(path: string): string {
  return readFileSync(path, 'utf8')
    .replaceAll(/ *\/\*\*[\s\S]*?\*\/\n/g, '')
    .replaceAll(/^ +(?:#private|private ).*\n/gm, '')
}

/** The names that a file exports, with their declarations. */
function readExports(file: string): Map<string, string> {
  const text = readDeclarations(join(DECLARATIONS_DIR, file.replace(/\.ts$/, '.d.ts')))
  const declarations = new Map<string, string>()
  // Each statement begins at the start of a line.
  for (const statement of text.split(/^(?=[a-z])/m)) {
    const [, isType, names, from] =
      /^export (type )?(?:\{([^}]*)\}|\*) from '(.+)'/.exec(statement) ?? []
    const [, name] =
      /^export (?:declare )?(?:abstract )?(?:class|const|function|interface|type) (\w+)/.exec(
        statement,
      ) ?? []
    if (name !== undefined)
      declarations.set(
        name,
        `${declarations.get(name) ?? ''}${statement.replace(/^export (?:declare )?/, '')}`,
      )
    if (from === undefined) continue
    const reexported = readExports(join(dirname(file), from))
    const specifiers =
      names?.split(',').map((specifier) =>
        specifier
          .trim()
          .replace(/^type /, '')
          .split(' as '),
      ) ?? [...reexported.keys()].map((name) => [name])
    for (const [localName = '', exportedName = localName] of specifiers) {
      const declaration = reexported.get(localName) ?? `${localName}\n`
      // A class that is exported only as a type has no public constructor.
      declarations.set(
        exportedName,
        isType ? declaration.replace(/^ +constructor\([^]*?\);\n/m, '') : declaration,
      )
    }
  }
  return declarations
}

/** Adds the options types of calls, even if they are not exported. */
function addOptionTypes(
  names: Map<string, string>,
  optionTypes: ReadonlyMap<string, string>,
): Map<string, string> {
  // This loop also reads what it adds.
  for (const [, text] of names)
    for (const [name] of text.matchAll(/\b\w+Options\b/g))
      if (!names.has(name) && optionTypes.has(name))
        names.set(name, `(not exported) ${optionTypes.get(name)}`)
  return names
}

export function generatePublicApi(): string {
  const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    readonly exports: Record<string, string>
  }
  const options = globSync(`${DECLARATIONS_DIR}/**/*.d.ts`).flatMap((path) =>
    [...readDeclarations(path).matchAll(/^(?:export )?(interface (\w+Options) [^]*?^\}\n)/gm)].map(
      ([, text, name]) => [name!, text!] as const,
    ),
  )
  const optionTypes = new Map(options)
  const readApi = (file: string): Map<string, string> =>
    addOptionTypes(readExports(file.replace('./dist/', '').replace('.js', '.ts')), optionTypes)
  const main = readApi(exports['.']!)
  return Object.entries(exports)
    .filter(([, file]) => file.endsWith('.js'))
    .map(([path, file]) => {
      // For the entry point of a backend, list only what differs from the main one.
      const names = [...readApi(file)]
        .filter(
          ([name, text]) =>
            !/\/entry-points\/(?!store\.|kubernetes\.)/.test(file) || main.get(name) !== text,
        )
        .sort(([a], [b]) => (a < b ? -1 : 1))
      return `== ${path.replace('.', 'holdfast')}\n\n${names.map(([, text]) => text).join('')}`
    })
    .join('\n')
}
