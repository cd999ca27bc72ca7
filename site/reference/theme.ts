/**
 * A compact layout for typedoc-plugin-markdown. Only symbols and their members get a heading, so
 * that each anchor is unique and stable. The default layout has one for each parameter and tag.
 */

import {
  type Comment,
  type DeclarationReflection,
  type PageDefinition,
  PageKind,
  type ProjectReflection,
  ReferenceReflection,
  type Reflection,
  ReflectionKind,
  type SignatureReflection,
  type SomeType,
} from 'typedoc'
import {
  type MarkdownPageEvent,
  MarkdownTheme,
  type MarkdownThemeContext,
  ModuleRouter,
} from 'typedoc-plugin-markdown'
import { toAnchor } from '../../tools/docs/pages.ts'
import { REFERENCE_PAGES, type ReferencePage } from './pages.ts'

const NOTICE =
  '<!-- Generated from the doc comments in src/ by `npm run generate`. Do not edit. -->'
const KEYWORDS = new Map([
  [ReflectionKind.Class, 'class'],
  [ReflectionKind.Interface, 'interface'],
  [ReflectionKind.TypeAlias, 'type'],
  [ReflectionKind.Variable, 'const'],
])

type Blocks = readonly (string | false | undefined)[]

const joinBlocks = (blocks: Blocks): string => blocks.filter(Boolean).join('\n\n')
const listItem = (text: string): string => `- ${text.replaceAll(/\n *(?=.)/g, '\n  ')}`
const codeBlock = (code: string): string => `\`\`\`ts\n${code}\n\`\`\``

function pageOf(module: Reflection): ReferencePage {
  return REFERENCE_PAGES.find(({ title }) => title === module.name)!
}

/** Returns the symbols that a page documents: on that of an entry point, plain data comes last. */
function symbolsOf(module: DeclarationReflection): DeclarationReflection[] {
  const own = module.children!.filter((child) => !(child instanceof ReferenceReflection))
  const rank = (symbol: DeclarationReflection): number => {
    if (symbol.kind === ReflectionKind.Function) return 0
    return ownMembersOf(symbol).some(({ signatures }) => signatures) ? 1 : 2
  }
  return module.comment ? own.toSorted((one, other) => rank(one) - rank(other)) : own
}

export function commentOf(
  member: DeclarationReflection | SignatureReflection,
): Comment | undefined {
  if (member.isSignature()) return member.comment
  return member.comment ?? (member.getSignature ?? signaturesOf(member)[0])?.comment
}

function signaturesOf({ signatures, type }: DeclarationReflection): SignatureReflection[] {
  return signatures ?? (type?.type === 'reflection' ? type.declaration.signatures : []) ?? []
}

/** Omits members without a comment: an error's `name`, or a method that only identifies a driver. */
function ownMembersOf(symbol: DeclarationReflection): DeclarationReflection[] {
  return (symbol.children ?? []).filter((member) => !member.flags.isInherited && commentOf(member))
}

/** Returns the members that a symbol inherits from other exports, as these declare them. */
function inheritedMembersOf(symbol: DeclarationReflection): DeclarationReflection[] {
  const ownNames = new Set(ownMembersOf(symbol).map(({ name }) => name))
  return (symbol.extendedTypes ?? [])
    .flatMap((type) => (type.type === 'reference' && type.reflection ? type.reflection : []))
    .filter((base) => base.isDeclaration())
    .flatMap((base) => [...ownMembersOf(base), ...inheritedMembersOf(base)])
    .filter(({ name, kind }) => !ownNames.has(name) && kind !== ReflectionKind.Constructor)
}

/** Returns the documented fields of the object literals in a type. */
function fieldsOf(type: SomeType | undefined): DeclarationReflection[] {
  if (type?.type === 'union' || type?.type === 'intersection') return type.types.flatMap(fieldsOf)
  return type?.type === 'reflection' ? ownMembersOf(type.declaration) : []
}

/** The keyword keeps the anchors of `interface JobRun` and `Job.run()` apart. */
function headingOf(model: DeclarationReflection): string {
  const { kind, name, parent } = model
  if (KEYWORDS.has(kind)) return `${KEYWORDS.get(kind)} ${name}`
  if (kind === ReflectionKind.Function) return `${name}()`
  if (kind === ReflectionKind.Constructor) return `new ${parent!.name}()`
  if (name.startsWith('holdfast:')) return name
  if (name.startsWith('[')) return `${parent!.name}\\[Symbol.${name.slice(1, -1)}\\]()`
  return `${parent!.name}.${name}${signaturesOf(model).length > 0 ? '()' : ''}`
}

function formatTypeParameters({ typeParameters }: DeclarationReflection | SignatureReflection) {
  const parameters = typeParameters?.map(
    ({ name, type, default: fallback }) =>
      `${name}${type ? ` extends ${type.toString()}` : ''}${fallback ? ` = ${fallback.toString()}` : ''}`,
  )
  return parameters?.length ? `<${parameters.join(', ')}>` : ''
}

function formatSignature(name: string, signature: SignatureReflection): string {
  const parameters = (signature.parameters ?? []).map(({ flags, name, type, defaultValue }) => {
    const mark = flags.isOptional || defaultValue !== undefined ? '?' : ''
    return `${flags.isRest ? '...' : ''}${name}${mark}: ${type!.toString()}`
  })
  const generic = formatTypeParameters(signature)
  return `${name}${generic}(${parameters.join(', ')}): ${signature.type!.toString()}`
}

/** Gives each page the name from `REFERENCE_PAGES`, and each heading the anchor that GitHub does. */
export class ReferenceRouter extends ModuleRouter {
  override buildPages(project: ProjectReflection): PageDefinition[] {
    const pages: PageDefinition[] = [{ url: 'README.md', kind: PageKind.Index, model: project }]
    for (const module of project.children!) {
      const url = `${pageOf(module).name}.md`
      pages.push({ url, kind: PageKind.Reflection, model: module })
      for (const model of symbolsOf(module).flatMap((each) => [each, ...ownMembersOf(each)])) {
        const anchor = toAnchor(headingOf(model))
        for (const target of [model, ...(model.signatures ?? [])]) {
          this.anchors.set(target, anchor)
          this.fullUrls.set(target, `${url}#${anchor}`)
        }
      }
    }
    for (const { model, url } of pages) this.fullUrls.set(model, url)
    return pages
  }
}

export class ReferenceTheme extends MarkdownTheme {
  override getNavigation(): [] {
    return []
  }

  override render(page: MarkdownPageEvent): string {
    const model = page.model as ProjectReflection | DeclarationReflection
    const writer = new PageWriter(this.getRenderContext(page as MarkdownPageEvent<Reflection>))
    return `${model.isProject() ? writer.writeIndex(model) : writer.writeModule(model)}\n`
  }
}

/** Writes one page. The plugin's context renders comments, types and links. */
class PageWriter {
  readonly #context: MarkdownThemeContext

  constructor(context: MarkdownThemeContext) {
    this.#context = context
  }

  writeIndex(project: ProjectReflection): string {
    const listPages = (modules: readonly DeclarationReflection[]): string =>
      modules
        .map((module) => `- [${module.name}](${this.#url(module)}): ${pageOf(module).summary}`)
        .join('\n')
    return joinBlocks([
      '# API reference',
      NOTICE,
      this.#summary(project.comment),
      '## Main entry point',
      listPages(project.children!.filter(({ comment }) => !comment)),
      '## Other entry points',
      listPages(project.children!.filter(({ comment }) => comment)),
    ])
  }

  writeModule(module: DeclarationReflection): string {
    const { guide } = pageOf(module)
    const symbols = symbolsOf(module)
    const reexports = module
      .children!.filter((child) => child instanceof ReferenceReflection)
      .map((reference) => reference.getTargetReflectionDeep())
    return joinBlocks([
      `# ${module.name}`,
      NOTICE,
      this.#summary(module.comment) ?? 'These symbols are exported by `holdfast`.',
      `See also the [guide](../${guide}) and the [index of the reference](README.md).`,
      ...symbols.map((symbol) => this.#symbol(symbol)),
      reexports.length > 0 && `## Re-exports\n\n${this.#links(reexports)}`,
    ])
  }

  #symbol(symbol: DeclarationReflection): string {
    const { kind, name, type, extendedTypes = [] } = symbol
    const heading = `## ${headingOf(symbol)}`
    if (kind === ReflectionKind.Function) return joinBlocks([heading, this.#member(symbol)])
    const generic = formatTypeParameters(symbol)
    const declared = `${KEYWORDS.get(kind)} ${name}${generic}`
    const operator = kind === ReflectionKind.Variable ? ':' : ' ='
    const inherited = inheritedMembersOf(symbol)
    const [callSignature] = type ? signaturesOf(symbol) : []
    return joinBlocks([
      heading,
      type
        ? codeBlock(`${declared}${operator} ${type.toString()}`)
        : generic && codeBlock(declared),
      this.#summary(symbol.comment),
      this.#fields(type),
      callSignature && this.#call(callSignature, symbol.comment),
      type && this.#related(type),
      extendedTypes.length > 0 &&
        `**Extends:** ${extendedTypes.map((base) => this.#type(base)).join(', ')}`,
      inherited.length > 0 && `**Inherits:** ${this.#links(inherited)}`,
      this.#examples(symbol.comment),
      symbol.signatures && this.#member(symbol),
      ...ownMembersOf(symbol).map(
        (member) => `### ${headingOf(member)}\n\n${this.#member(member)}`,
      ),
    ])
  }

  /** Writes a function, method or property, without its heading. */
  #member(member: DeclarationReflection): string {
    const { flags, signatures } = member
    if (signatures) {
      const name = member.kindOf(ReflectionKind.Interface)
        ? ''
        : member.name.replace('[', '[Symbol.')
      // TypeScript needs the most general overload last, and that is the one to read first.
      const overloads = member.parent!.name === 'Locks' ? signatures.toReversed() : signatures
      return joinBlocks(
        overloads.flatMap((signature, index) => [
          overloads.length > 1 && `**Overload ${index + 1} of ${overloads.length}**`,
          codeBlock(formatSignature(`${name}${flags.isOptional ? '?' : ''}`, signature)),
          this.#summary(signature.comment),
          this.#call(signature),
          this.#examples(signature.comment),
        ]),
      )
    }
    const comment = commentOf(member)
    const type = member.type ?? member.getSignature?.type
    const [callSignature] = signaturesOf(member)
    const [fallback] = this.#tags(comment, '@defaultValue')
    return joinBlocks([
      `**Type:** ${this.#type(type!)}${flags.isOptional ? ' (optional)' : ''}`,
      this.#summary(comment),
      this.#fields(type),
      callSignature && this.#call(callSignature, member.comment),
      fallback && `**Default:** ${fallback}`,
      this.#examples(comment),
    ])
  }

  /** Writes the parameters, result and errors of a call. */
  #call(signature: SignatureReflection, outer?: Comment): string {
    const tagsOf = (tag: `@${string}`): string[] => [
      ...new Set([...this.#tags(signature.comment, tag), ...this.#tags(outer, tag)]),
    ]
    const parameters = [...(signature.typeParameters ?? []), ...(signature.parameters ?? [])]
      .filter(({ comment }) => comment)
      .map(({ name, comment }) => listItem(`\`${name}\`: ${this.#summary(comment)}`))
    const [returns] = tagsOf('@returns')
    const errors = tagsOf('@throws').map(listItem)
    const types = [...(signature.parameters ?? []).map(({ type }) => type!), signature.type!]
    return joinBlocks([
      parameters.length > 0 && `**Parameters:**\n\n${parameters.join('\n')}`,
      ...(signature.parameters ?? []).map(({ type }) => this.#fields(type)),
      returns && `**Returns:** ${returns}`,
      errors.length > 0 && `**Throws:**\n\n${errors.join('\n')}`,
      signature.parent.kind !== ReflectionKind.TypeLiteral && this.#related(...types),
    ])
  }

  /** Links the exported types that a code block names, because a code block cannot contain links. */
  #related(...types: readonly SomeType[]): string | false {
    const text = types.map((type) => this.#type(type)).join()
    const links = new Set(text.match(/\[`\w+`\]\([^)]+\)/g))
    return links.size > 0 && `**Types:** ${[...links].join(', ')}`
  }

  #fields(type: SomeType | undefined): string {
    return fieldsOf(type)
      .map((field) => {
        const value = field.type?.type === 'literal' ? `: ${field.type.toString()}` : ''
        const [fallback] = this.#tags(commentOf(field), '@defaultValue')
        const text = `\`${field.name}${value}\`: ${this.#summary(commentOf(field))}`
        return listItem(fallback ? `${text} Default: ${fallback}` : text)
      })
      .join('\n')
  }

  #examples(comment: Comment | undefined): string {
    return joinBlocks(this.#tags(comment, '@example').map((code) => `**Example:**\n\n${code}`))
  }

  #summary(comment: Comment | undefined): string | undefined {
    return comment && this.#context.helpers.getCommentParts(comment.summary)
  }

  #tags(comment: Comment | undefined, tag: `@${string}`): string[] {
    const tags = comment?.getTags(tag) ?? []
    return tags.map(({ content }) => this.#context.helpers.getCommentParts(content))
  }

  #type(type: SomeType): string {
    return this.#context.partials.someType(type)
  }

  #links(targets: readonly Reflection[]): string {
    return targets.map((target) => `[\`${target.name}\`](${this.#url(target)})`).join(', ')
  }

  #url(target: Reflection): string {
    return this.#context.urlTo(target)
  }
}
