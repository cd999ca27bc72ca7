import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { DefaultTheme } from 'vitepress'

/**
 * Returns a menu item for each recipe that the index in `folder` lists. Links to other guides or
 * languages are left out.
 *
 * @param base - The path of the folder on the site, such as `/zh/`.
 */
export function readRecipeMenu(folder: string, base: string): DefaultTheme.SidebarItem[] {
  const index = readFileSync(join(folder, 'recipes.md'), 'utf8')
  return [...index.matchAll(/^- \[(.+?)\]\((recipes\/.+?)\)/gm)].map(([, text, target]) => ({
    text: text!,
    link: base + target!,
  }))
}
