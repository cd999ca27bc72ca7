/**
 * `node test/docs/release.ts`: packs the package for npm, with the repository's URL and absolute
 * links. It modifies files, so only the `release` workflow runs it, on a disposable clone.
 */

import { readFileSync, writeFileSync } from 'node:fs'
import { readPage } from '../../tools/docs/pages.ts'
import { pack } from '../harness/helpers/package.ts'

/**
 * Returns the README with links to the files of a release.
 *
 * @param name - The GitHub repository, such as `owner/holdfast`.
 */
export function createReleaseReadme(name: string, tag: string): string {
  const pages = `https://github.com/${name}/blob/${tag}/`
  const images = `https://raw.githubusercontent.com/${name}/${tag}/`
  return readPage('README.md').replaceAll(
    /(!\[[^\]]*\]\(|\]\(|\bsrc(?:set)?=")(?!#|[a-z]+:)([^)\s"]+)/g,
    (_, opening: string, target: string) =>
      `${opening}${new URL(target, opening === '](' ? pages : images).href}`,
  )
}

function release(name: string, tag: string): void {
  if (readPage('README.md').includes('<!-- on npm:'))
    throw new Error(
      'The README says that holdfast is not on npm yet. Run node tools/docs/first-release.mjs, and tag the new commit',
    )
  const manifest = JSON.parse(readFileSync('package.json', 'utf8')) as { readonly version: string }
  if (tag !== `v${manifest.version}`)
    throw new Error(
      `The tag is ${tag}, but package.json has the version ${manifest.version}. Correct it, and tag the new commit`,
    )
  if (!readPage('CHANGELOG.md').includes(`\n## ${manifest.version} `))
    throw new Error(
      `CHANGELOG.md has no heading with ${manifest.version} and a date. Add it, and tag the new commit`,
    )
  const repository = { type: 'git', url: `git+https://github.com/${name}.git` }
  // The site's URL on GitHub Pages.
  const homepage = `https://${name.replace('/', '.github.io/')}/`
  writeFileSync(
    'package.json',
    `${JSON.stringify({ ...manifest, homepage, repository }, null, 2)}\n`,
  )
  writeFileSync('README.md', createReleaseReadme(name, tag))
  console.log(pack('.').filename)
}

if (process.argv[1] === import.meta.filename) {
  const { GITHUB_REPOSITORY: name, GITHUB_REF_NAME: tag } = process.env
  if (!name || !tag)
    throw new Error('Set GITHUB_REPOSITORY=owner/name and GITHUB_REF_NAME=v1.2.3, as GitHub does')
  release(name, tag)
}
