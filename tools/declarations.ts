/**
 * Selects the declarations that the package publishes: the exports of its entry points, and all
 * that these refer to. A module with a public type also declares its implementation, which would
 * otherwise pull most internal modules into the package.
 *
 * This reads the text that `tsc` emits, in which exactly the top-level statements are not indented.
 */
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path/posix'
import type { Replacement } from './checked-replacer.ts'
import { CheckedReplacer } from './checked-replacer.ts'

/** A top-level statement, with its doc comment. */
const STATEMENT = /^(?:\/\*\*(?:(?!\*\/)[^])*\*\/\n)?\w.*\n(?:[ \]})>].*\n)*/gm
const NAMED_BINDINGS = /^((?:import|export)(?: type)?) \{(.*)\} from ['"](.+)['"];$/m
const DECLARED_NAME =
  /^(?:export )?(?:declare )?(?:abstract )?(?:class|const|function|interface|type) ([\w$]+)/m
const MODULE_REFERENCE = /['"](\.[^'"]+)\.ts['"]/g
const PRIVATE_FIELDS = /^ +#private;\r?\n/gm
const COMMENT = /\/\*[^]*?\*\//g

/**
 * Replaces the members of `Backend` with a brand, so that the contract stays internal. With a
 * `unique symbol` as the brand, two copies of the package would be incompatible.
 */
const OPAQUE_BACKEND: Replacement = [
  /^export interface Backend \{[^]*?^\}/gm,
  `export interface Backend {
    /** Exists only for the compiler. */
    readonly '~holdfast': 'Backend';
}`,
]

interface Statement {
  readonly text: string
  /** The name that it declares, imports or re-exports. Without one, it is always kept. */
  readonly name?: string | undefined
  /** For an import or re-export from this package: the module, and the name there. */
  readonly source?: readonly [module: string, name: string] | undefined
}

/**
 * @param directory - The output directory of `tsc`.
 * @param entries - The paths of the entry points in it, without an extension.
 * @returns The text of each needed declaration file, by its path without an extension.
 */
export function selectDeclarations(
  directory: string,
  entries: readonly string[],
): Map<string, string> {
  const modules = new Map<string, readonly Statement[]>()
  const kept = new Set<Statement>()
  const replacer = new CheckedReplacer('selectDeclarations')

  function readModule(module: string): Statement[] {
    const source = readFileSync(`${directory}/${module}.d.ts`, 'utf8')
    // Private fields make a class nominally typed, and a monorepo may have two copies of the
    // package.
    return parseModule(module, replacer.replaceAll(source, [PRIVATE_FIELDS, ''], OPAQUE_BACKEND))
  }

  /** Keeps the statements of a module that provide `name`, or all of them. */
  function keep(module: string, name?: string): void {
    if (!modules.has(module)) modules.set(module, readModule(module))
    for (const statement of modules.get(module)!) {
      const isNeeded = name === undefined || (statement.name ?? name) === name
      if (!isNeeded || kept.has(statement)) continue
      kept.add(statement)
      if (statement.source) {
        keep(...statement.source)
        continue
      }
      const code = statement.text.replaceAll(COMMENT, '')
      for (const [word] of code.matchAll(/[\w$]+/g)) keep(module, word)
      for (const [, path = ''] of code.matchAll(MODULE_REFERENCE)) keep(join(dirname(module), path))
    }
  }

  for (const entry of entries) keep(entry)
  replacer.assertAllMatched()
  return new Map(
    [...modules].map(([module, statements]) => [
      module,
      statements.flatMap((statement) => (kept.has(statement) ? statement.text : [])).join(''),
    ]),
  )
}

function parseModule(module: string, source: string): Statement[] {
  return (source.replaceAll('\r\n', '\n').match(STATEMENT) ?? []).flatMap((text): Statement[] => {
    const [, keywords, bindings, path = ''] = NAMED_BINDINGS.exec(text) ?? []
    if (bindings === undefined) return [{ text, name: DECLARED_NAME.exec(text)?.[1] }]
    const target = join(dirname(module), path.replace(/\.ts$/, ''))
    // Split the list, so that each name is kept or dropped on its own.
    return (bindings.match(/\w[^,]*\w|\w/g) ?? []).map((binding) => {
      const [imported = '', name = imported] = binding.replace(/^type /, '').split(' as ')
      return {
        text: `${keywords} { ${binding} } from '${path}';\n`,
        name,
        source: path.startsWith('.') ? [target, imported] : undefined,
      }
    })
  })
}
