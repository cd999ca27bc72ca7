/** The documents as a site, from the same Markdown files that a Git host shows. */

import { copyFileSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { type DefaultTheme, defineConfig, type HeadConfig } from 'vitepress'
import { LOGO_DATA_URL } from '../../src/ui/icon.ts'
import { toAnchor } from '../../tools/docs/pages.ts'
import { REFERENCE_PAGES } from '../reference/pages.ts'
import { chinese } from './chinese.ts'

const ROOT = join(import.meta.dirname, '../..')
const repository = process.env['GITHUB_REPOSITORY']
/** The link preview image. It needs an absolute URL, so only the GitHub Pages build has it. */
const PICTURE = 'frozen.png'
/** Pages whose tables need the space of the outline, as the pages of source files do. */
const WIDE_PAGES = new Set([
  'bench/faults/index.md',
  'bench/recovery/index.md',
  'bench/speed.md',
  'backends/index.md',
  'performance.md',
  'verification.md',
])
/** The files of the pages for maintainers, which the search leaves out. */
const MAINTAINER_FILES = /^(?:bench|src|test|tools)\/|^(?:CONTRIBUTING|docs\/architecture)\.md$/

/** Where the site shows a file of the repository: `docs/cli.md` is `cli.md`. */
function placeOf(file: string): string {
  if (file === 'docs/README.md') return 'documents.md'
  if (file === 'README.md') return 'what-is-holdfast.md'
  if (file === 'docs/zh/README.md') return 'zh/what-is-holdfast.md'
  const home = /^site\/home(\.zh)?\.md$/.exec(file)
  if (home) return home[1] ? 'zh/index.md' : 'index.md'
  return file.replace(/^(docs|site)\//, '').replace(/README\.md$/, 'index.md')
}

/** A link between two files of the repository, as one between two pages. */
function linkOf(target: string, from: string): string {
  if (/^(#|\/|[a-z]+:)/.test(target)) return target
  const [path, anchor] = target.split('#', 2)
  const file = relative(ROOT, join(dirname(from), path!))
  return `/${placeOf(file.endsWith('.md') ? file : `${file}.md`)}${anchor === undefined ? '' : `#${anchor}`}`
}

/** The menu, from the headings and the lists of docs/README.md. */
function menu(): DefaultTheme.SidebarItem[] {
  const page = join(ROOT, 'docs/README.md')
  const submenus: Record<string, DefaultTheme.SidebarItem[]> = {
    'api/README.md': REFERENCE_PAGES.map(({ name, title }) => ({
      text: title,
      link: `/api/${name}.md`,
    })),
  }
  const itemsOf = (list: string): DefaultTheme.SidebarItem[] =>
    [...list.matchAll(/^- \[(.+?)\]\((.+?)\).*((?:\n {2}.*)*)/gm)].map(
      ([, text, target, below]) => {
        const items = submenus[target!] ?? itemsOf(below!.replaceAll('\n  ', '\n'))
        const item = { text: text!.replaceAll('`', ''), link: linkOf(target!, page) }
        return items.length === 0 ? item : { ...item, items, collapsed: true }
      },
    )
  const [, ...sections] = readFileSync(page, 'utf8').split(/^## /m)
  return sections
    .map((section) => ({ text: section.slice(0, section.indexOf('\n')), items: itemsOf(section) }))
    .filter(({ items }) => items.length > 0)
}

/** The pages of the menu as a list in Markdown. */
function linksIn(items: DefaultTheme.SidebarItem[]): string[] {
  return items.flatMap(({ text, link, items: below = [] }) => [
    ...(link === undefined ? [] : [`- [${text}](${link.slice(1).replace('.md', '.html')})`]),
    ...linksIn(below),
  ])
}

export default defineConfig({
  title: 'holdfast',
  description: 'A distributed lock for Node.js',
  head: [
    ['link', { rel: 'icon', href: LOGO_DATA_URL }],
    ...(repository
      ? [
          [
            'meta',
            {
              property: 'og:image',
              content: `https://${repository.replace('/', '.github.io/')}/${PICTURE}`,
            },
          ] as HeadConfig,
        ]
      : []),
    ...['home.css', 'code.css'].map((file): HeadConfig => [
      'style',
      {},
      readFileSync(join(import.meta.dirname, file), 'utf8'),
    ]),
  ],
  base: './',
  srcDir: '..',
  srcExclude: ['test/docs/advice/**'],
  // Otherwise VitePress loads every config.ts below `srcDir`, including that of the library.
  additionalConfig: {},
  outDir: 'dist',
  cacheDir: 'dist/.cache',
  rewrites: placeOf,
  markdown: {
    anchor: { slugify: toAnchor },
    languageAlias: { crontab: 'sh', mysql: 'sql', pgsql: 'sql', redis: 'sh' },
    config(md) {
      const { code_inline: code, link_open: open } = md.renderer.rules
      // The empty corner of a table is no heading, and a screen reader would announce it as one.
      md.renderer.rules.th_open = (tokens, index, options, _env, self) => {
        if (tokens[index + 1]!.content === '') tokens[index]!.tag = tokens[index + 2]!.tag = 'td'
        return self.renderToken(tokens, index, options)
      }
      // On narrow screens, table rows are stacked, so each cell needs its column's label.
      md.core.ruler.push('labels', ({ tokens }) => {
        let heads: string[] = []
        let column = 0
        for (const [index, token] of tokens.entries()) {
          if (token.type === 'table_open') heads = []
          if (token.type === 'tr_open') column = 0
          if (token.type === 'th_open')
            heads.push(tokens[index + 1]!.content.replaceAll(/\[|\]\(.*?\)|<sup>.*?<\/sup>/g, ''))
          if (token.type === 'td_open' && heads.length > 4)
            token.attrSet('data-head', heads[column++]!)
        }
      })
      // Render indented blocks as code blocks with a language. Otherwise their longest line widens
      // the page.
      md.renderer.rules.code_block = (tokens, index, ...rest) => {
        tokens[index]!.info = 'text'
        return md.renderer.rules.fence!(tokens, index, ...rest)
      }
      // Stop Vue from interpolating `{{id}}` in inline code.
      md.renderer.rules.code_inline = (tokens, index, ...rest) => {
        tokens[index]!.attrSet('v-pre', '')
        return code!(tokens, index, ...rest)
      }
      md.renderer.rules.link_open = (tokens, index, options, env, self) => {
        const link = tokens[index]!
        if (env.realPath) link.attrSet('href', linkOf(link.attrGet('href')!, env.realPath))
        return open!(tokens, index, options, env, self)
      }
    },
  },
  transformPageData({ relativePath, frontmatter, params }) {
    const isSourceFile = params?.['file'] !== undefined
    if (isSourceFile || WIDE_PAGES.has(relativePath))
      Object.assign(frontmatter, { aside: false, pageClass: 'wide' })
  },
  buildEnd({ outDir }) {
    const summary = readFileSync(join(ROOT, 'llms.txt'), 'utf8').replaceAll(
      /\]\(docs\/([\w/-]+)\.md\)/g,
      ']($1.html)',
    )
    writeFileSync(
      join(outDir, 'llms.txt'),
      `${summary}\n## All pages\n\n${linksIn(menu()).join('\n')}\n`,
    )
    copyFileSync(join(ROOT, 'docs/images', PICTURE), join(outDir, PICTURE))
  },
  locales: { root: { label: 'English', lang: 'en' }, ...chinese(join(ROOT, 'docs/zh')) },
  vite: {
    oxc: { jsx: { importSource: 'preact' } },
    plugins: [
      {
        name: 'browser',
        enforce: 'pre',
        // The playground runs holdfast's core, which needs shims for some Node.js modules.
        resolveId: (id, _from, { ssr }) =>
          id.startsWith('node:') && !ssr ? join(ROOT, 'site/playground/node.ts') : null,
      },
    ],
  },
  themeConfig: {
    nav: [
      { text: 'Guide', link: '/getting-started' },
      { text: 'API', link: '/api/' },
      { text: 'Command line', link: '/cli' },
    ],
    // GitHub says which repository it builds. Elsewhere the site has no link to its source.
    ...(repository && {
      socialLinks: [{ icon: 'github', link: `https://github.com/${repository}` }],
    }),
    // Most pages have no Chinese version, so the menu of languages leads to the first page.
    i18nRouting: false,
    sidebar: menu(),
    // The methods in the API reference are third-level headings.
    outline: [2, 3],
    search: {
      provider: 'local',
      options: {
        async _render(source, env, md) {
          if (MAINTAINER_FILES.test(env.relativePath)) return ''
          // Rendering fills in the frontmatter.
          const html = await md.renderAsync(source, env)
          return env.frontmatter?.['search'] === false ? '' : html
        },
        miniSearch: {
          searchOptions: {
            // Tolerate one typo. With two, a search for ShedLock finds Redlock first.
            maxFuzzy: 1,
            // The references of the API and the CLI have a short heading for each option and
            // command, which would outrank the guides.
            boostDocument: (id: string) => (/\/(?:api|cli)[./]/.test(id) ? 0.5 : 1),
          },
        },
      },
    },
  },
})
