/**
 * The page's static files, by name. The build bundles `page/` into `app.js` and inlines both files
 * here; see tools/build/inline-files.ts.
 */

import { readFileSync } from 'node:fs'

export const ASSETS: ReadonlyMap<string, readonly [type: string, read: () => string]> = new Map([
  [
    'app.js',
    ['text/javascript', () => readFileSync(new URL('page/app.js', import.meta.url), 'utf8')],
  ],
  [
    'style.css',
    ['text/css', () => readFileSync(new URL('page/style.css', import.meta.url), 'utf8')],
  ],
])
