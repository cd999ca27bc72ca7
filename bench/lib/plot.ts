/** What the plots have in common. */

import type { Group } from './contestants/groups.ts'

export const TITLES: Readonly<Record<Group, string>> = {
  memory: 'In memory',
  file: 'Files',
  redis: 'Redis',
  etcd: 'etcd',
  postgres: 'PostgreSQL',
  mysql: 'MariaDB',
  mongodb: 'MongoDB',
}

/** The style rules for the light and the dark color scheme, and for text. */
export const THEME = `  svg { --paper: #fff; --ink: #24292f; --quiet: #57606a; --grid: #e1e4e8; --holdfast: #1c7387; --peer: #a15c00; --second-peer: #8250df; --bad: #c4231e; font-family: system-ui, sans-serif }
  @media (prefers-color-scheme: dark) { svg { --paper: #1b1b1f; --ink: #e6e8ec; --quiet: #a0a7b1; --grid: #33373e; --holdfast: #56c2d9; --peer: #f0b45c; --second-peer: #d2a8ff; --bad: #ff7b72 } }
  text { fill: var(--ink) } .heading { font-size: 16px; font-weight: 700; text-anchor: middle } .server { font-weight: 700 }
  .axis, .value, .note { fill: var(--quiet); font-size: 12px } .axis { text-anchor: middle } .value { text-anchor: end } .grid { stroke: var(--grid) }`
