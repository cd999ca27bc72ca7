/** The files of the page, by name. The build makes `app.js` of the folder `page`, and puts both texts here: rolldown.config.ts. */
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
