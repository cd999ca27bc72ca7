/**
 * Generates `llms.txt`: usage documentation for coding agents, at most 8 kB. It ships in the
 * package, which has no other docs. The site's version also lists all pages.
 */
import { sectionOf, textOf } from './pages.ts'

/** @param end - The text at which the excerpt ends, exclusive. */
function start(text: string, end: string): string {
  const length = text.indexOf(end)
  if (length === -1) throw new Error(`llms.txt needs a page with '${end}'`)
  return text.slice(0, length)
}

export function agentIndex(): string {
  const [, calls] = textOf('docs/api.md').split('# API reference')
  const parts = [
    start(textOf('README.md'), '- **You are told'),
    '## Calls\n',
    start(calls!, '**Durations**'),
    start(sectionOf('docs/locking.md', 'Options'), '**If work continues'),
    start(textOf('docs/api/lease.md').replace('# ', '## '), 'A `Lease` on one name'),
    '## Errors\n',
    ...[...textOf('docs/api/errors.md').matchAll(/^\| (`[A-Z_]+`) \| `\w+` \| (.+?) \|/gm)].map(
      ([, code, text]) => `- ${code}: ${text}`,
    ),
    '',
    start(sectionOf('docs/recipes.md', 'A nightly job on three replicas'), 'Other schedulers need'),
    sectionOf('README.md', 'What a lock cannot do'),
    start(sectionOf('README.md', 'Which server?'), 'Or set'),
  ]
  return parts
    .join('\n')
    .replaceAll(/^!?\[[^\]]*\]\([^)]*\)$|^<p><picture>[^]*?<\/p>$/gm, '')
    .replaceAll(/\[([^\]]+)\]\([^)]+\)/g, '$1')
    .replaceAll(' hosts\n', '\n')
    .replaceAll(/\n{3,}/g, '\n\n')
}
