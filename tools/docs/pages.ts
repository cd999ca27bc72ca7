/** Parses the documents' code blocks, headings and links. */

import { globSync, readFileSync } from 'node:fs'
import { dirname, join, normalize } from 'node:path/posix'

export interface CodeBlock {
  readonly page: string
  /** The line number of its first line of code. */
  readonly line: number
  readonly language: string
  /** What follows `id=` on its fence. Tests find a block by it, so pages can be rewritten freely. */
  readonly id: string | undefined
  /** Whether the block is tagged `hosts`: it cannot run alone, so a test runs it by its ID. */
  readonly isMultiHost: boolean
  readonly code: string
}

/** The columns that a line in a code block may have. The site has room for them at 1,280 pixels. */
export const MAX_CODE_COLUMNS = 80

/** The server in blocks for several machines. */
export const RECIPE_SERVER = 'redis://my-redis'

/** Every document of the repository. */
export const documents: readonly string[] = globSync([
  '{*,docs/**/*,examples/*,examples/*/*,tools/*}.md',
  'bench/{*,faults/*,features/*,growth/*,jobs/*,recovery/*}.md',
  'test/{*,harness/*,robustness/*,simulation/*}.md',
]).map((path) => path.replaceAll('\\', '/'))

/**
 * The pages whose snippets are run by tests. The others report measurements, which take minutes to
 * repeat.
 */
export const pages: readonly string[] = [
  'README.md',
  'SECURITY.md',
  ...documents.filter((path) => /^docs\/(?!api\/|zh\/|verification|performance)/.test(path)),
].sort()

/** The Chinese pages. Their snippets equal the English ones, so they are not run again. */
export const chinesePages: readonly string[] = documents.filter((path) =>
  path.startsWith('docs/zh/'),
)

export function readPage(page: string): string {
  return readFileSync(page, 'utf8')
}

/** Returns all blocks of a page, each with the tags that follow its language. */
function readTaggedBlocks(page: string): (CodeBlock & { readonly tags: readonly string[] })[] {
  const lines = readPage(page).split('\n')
  const blocks = []
  for (let index = 0; index < lines.length; index += 1) {
    const info = /^```(.*)$/.exec(lines[index]!)?.[1]
    if (info === undefined) continue
    const [language = '', ...tags] = info.split(' ')
    const end = lines.indexOf('```', index + 1)
    if (end === -1) throw new Error(`${page}:${index + 1}: the block has no end`)
    blocks.push({
      page,
      line: index + 2,
      language,
      id: tags.find((tag) => tag.startsWith('id='))?.slice('id='.length),
      tags,
      isMultiHost: tags.includes('hosts'),
      code: lines.slice(index + 1, end).join('\n'),
    })
    index = end
  }
  return blocks
}

/** Omits excerpts, which cannot run by themselves, and Workers, which need workerd. */
export function readCodeBlocks(page: string): CodeBlock[] {
  return readTaggedBlocks(page).filter(
    ({ tags }) => !tags.includes('excerpt') && !tags.includes('worker'),
  )
}

/** Returns the blocks that show a part of a file, and so cannot run by themselves. */
export function readExcerpts(page: string): CodeBlock[] {
  return readTaggedBlocks(page).filter(({ tags }) => tags.includes('excerpt'))
}

/** The pages whose blocks can have an ID. The Chinese pages repeat the IDs of the English ones. */
const snippetPages = documents.filter((path) => !/^docs\/(?:api|zh)\//.test(path))
let blocksById: ReadonlyMap<string | undefined, readonly CodeBlock[]> | undefined

/** Returns the block whose fence has `id=ID`, on whichever page it is. */
export function findSnippet(id: string): CodeBlock {
  blocksById ??= Map.groupBy(snippetPages.flatMap(readTaggedBlocks), (block) => block.id)
  const [block, ...others] = blocksById.get(id) ?? []
  if (!block || others.length > 0)
    throw new Error(`${block ? 'several blocks have' : 'no block has'} id=${id} on its fence`)
  return block
}

/** Returns the code of {@link findSnippet}'s block. */
export function readSnippet(id: string): string {
  return findSnippet(id).code
}

export function readProse(page: string): string {
  return readPage(page).replace(/^```[\s\S]*?^```$/gm, '')
}

export function readHeadings(page: string): string[] {
  return [...readProse(page).matchAll(/^#+ (.+)$/gm)].map(([, title]) => title!)
}

/** The part of a page below a heading, up to the next heading of the same or a higher level. */
export function readSection(page: string, title: string): string {
  const lines = readPage(page).split('\n')
  const start = lines.findIndex((line) => /^#+ /.test(line) && line.replace(/^#+ /, '') === title)
  if (start === -1) throw new Error(`${page} has no section '${title}'`)
  const level = lines[start]!.indexOf(' ')
  const length = lines
    .slice(start + 1)
    .findIndex((line) => /^#+ /.test(line) && line.indexOf(' ') <= level)
  return lines.slice(start, length === -1 ? undefined : start + 1 + length).join('\n')
}

/** Returns a heading's GitHub-style anchor: lower case, no punctuation, hyphens for spaces. */
export function toAnchor(heading: string): string {
  return heading
    .toLowerCase()
    .replace(/[^\p{L}\p{N} _-]/gu, '')
    .replaceAll(' ', '-')
}

export interface Link {
  readonly target: string
  readonly path: string
  readonly anchor: string | undefined
}

/** Links to files of the repository, with their paths from its root. */
export function readLinks(page: string): Link[] {
  return [...readProse(page).matchAll(/\]\(([^)\s]+)\)/g)]
    .map(([, target]) => target!)
    .filter((target) => !/^[a-z]+:/.test(target))
    .map((target) => {
      const [path, anchor] = target.split('#', 2)
      return { target, path: path === '' ? page : normalize(join(dirname(page), path!)), anchor }
    })
}
