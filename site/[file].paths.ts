import { readFileSync, statSync } from 'node:fs'
import { documents, readLinks } from '../tools/docs/pages.ts'

/** A page for each file that is no Markdown and that a document links to. */
export default {
  paths: () => {
    const linked = documents.flatMap(readLinks)
    const files = new Set(
      linked
        .map(({ path }) => path)
        .filter((path) => !/\.(?:md|svg|png)$/.test(path) && statSync(path).isFile()),
    )
    return [...files].map((file) => {
      const language = /\.(\w+)$/.exec(file)?.[1] ?? 'text'
      return {
        params: { file },
        content: `# ${file}\n\n\`\`\`${language}\n${readFileSync(file, 'utf8')}\`\`\`\n`,
      }
    })
  },
}
