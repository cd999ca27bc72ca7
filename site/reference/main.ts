/**
 * `npm run generate api`: generates docs/api from the doc comments, with TypeDoc. An argument
 * selects another directory. Any warning fails the run. test/docs/api-reference.proc.test.ts fails
 * if the pages are out of date.
 *
 * TypeDoc needs the compiler API of TypeScript 6, which is why this package has its own copy.
 */

import { globSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import {
  Application,
  DeclarationReflection,
  type ProjectReflection,
  ReflectionKind,
  TSConfigReader,
  type TypeDocOptions,
} from 'typedoc'
import type { PluginOptions } from 'typedoc-plugin-markdown'
import { REFERENCE_PAGES } from './pages.ts'
import { ReferenceRouter, ReferenceTheme, commentOf } from './theme.ts'
import { wrapCode } from './wrap-code.ts'

const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
  readonly exports: Record<string, string>
}
const outDir = process.argv[2] ?? 'docs/api'
const options: TypeDocOptions & PluginOptions = {
  // The first entry point that exports a symbol documents it. The others get a reference to it.
  entryPoints: Object.values(exports)
    .filter((file) => file.endsWith('.js'))
    .map((file) => file.replace(/^\.\/dist\/(.+)\.js$/, 'src/$1.ts')),
  sortEntryPoints: false,
  sort: ['source-order'],
  tsconfig: 'tsconfig.build.json',
  // `npm run check` does this, with the project's own compiler.
  skipErrorChecking: true,
  plugin: [import.meta.resolve('typedoc-plugin-markdown')],
  out: outDir,
  router: 'reference',
  theme: 'reference',
  readme: 'none',
  logLevel: 'Warn',
  // Otherwise a `@defaultValue` in prose is shown as code.
  jsDocCompatibility: { defaultTag: false },
  disableSources: true,
  excludeExternals: true,
  excludeInternal: true,
  expandObjects: true,
  expandParameters: true,
  validation: { notDocumented: true },
  requiredToBeDocumented: ['Module', 'Class', 'Interface', 'TypeAlias', 'Variable'],
  // These are parts of exported types, and applications have no reason to name them.
  intentionallyNotExported: ['UNIT_MS', 'DrizzleLike', 'MongoLike', 'MysqlPool', 'PostgresLike'],
}

/** The members of these types only describe a driver's client to the compiler. */
const DRIVER_SHAPE = /^\w+Like\./

/** `Backend` is opaque in the published types. See `tools/build/declaration-plugins.ts`. */
function hideBackendMembers(project: ProjectReflection): void {
  // oxlint-disable-next-line typescript/no-unsafe-enum-assignment -- TypeDoc's kinds are bit masks
  for (const member of project.getReflectionsByKind(ReflectionKind.SomeMember))
    if (member.parent?.name === 'Backend') project.removeReflection(member)
}

/** Splits the main entry point into topics, so that the project has one module for each page. */
function arrangePages(project: ProjectReflection): void {
  const [main, ...others] = project.children!
  const modules = new Map(others.map((module) => [module.name, module]))
  const pages = REFERENCE_PAGES.map(({ title, symbols = [] }) => {
    const page = modules.get(title) ?? new DeclarationReflection(title, ReflectionKind.Module)
    modules.delete(title)
    page.parent = project
    for (const pattern of symbols) {
      const matcher = new RegExp(`^${pattern.replace('*', '.*')}$`)
      const matches = main!.children?.filter(({ name }) => matcher.test(name)) ?? []
      if (matches.length === 0) throw new Error(`holdfast has no export ${pattern}`)
      for (const symbol of matches) moveSymbol(symbol, main!, page)
    }
    return page
  })
  const unplaced = [...modules.keys(), ...(main!.children ?? []).map(({ name }) => name)]
  if (unplaced.length > 0) throw new Error(`add ${unplaced.join(', ')} to site/reference/pages.ts`)
  project.comment = main!.comment!
  project.children = pages
}

/** Moves a symbol to another module. It takes the place of that module's reference to it, if any. */
function moveSymbol(
  symbol: DeclarationReflection,
  from: DeclarationReflection,
  to: DeclarationReflection,
): void {
  from.children = from.children!.filter((child) => child !== symbol)
  to.children = [...(to.children ?? []).filter(({ name }) => name !== symbol.name), symbol]
  symbol.parent = to
}

/** The pages omit a member without a comment, so only constructors and error names may lack one. */
function findUndocumented(project: ProjectReflection): string[] {
  const { Function, Method, Property, Accessor, ClassOrInterface, Module } = ReflectionKind
  return project
    .getReflectionsByKind(Function | Method | Property | Accessor)
    .filter((each) => each.isDeclaration())
    // oxlint-disable-next-line typescript/no-unsafe-enum-assignment -- TypeDoc's kinds are bit masks
    .filter(({ parent, flags }) => parent!.kindOf(ClassOrInterface | Module) && !flags.isInherited)
    .filter((each) => (each.signatures ?? [each]).some((part) => !commentOf(part)))
    .map(({ parent, name }) => `${parent!.name}.${name}`)
    .filter((name) => !name.endsWith('Error.name') && !DRIVER_SHAPE.test(name))
}

const app = await Application.bootstrapWithPlugins(options, [new TSConfigReader()])
app.renderer.defineRouter('reference', ReferenceRouter)
app.renderer.defineTheme('reference', ReferenceTheme)
const project = await app.convert()
if (project) {
  hideBackendMembers(project)
  app.validate(project)
  for (const name of findUndocumented(project)) app.logger.warn(`${name} has no doc comment`)
}
const hasProblems = (): boolean => app.logger.hasErrors() || app.logger.hasWarnings()
if (project && !hasProblems()) {
  arrangePages(project)
  await app.generateOutputs(project)
  for (const name of globSync('*.md', { cwd: outDir })) {
    const file = join(outDir, name)
    writeFileSync(file, await wrapCode(readFileSync(file, 'utf8')))
  }
}
if (!project || hasProblems()) process.exitCode = 1
