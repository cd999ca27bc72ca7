/** Pastes suggested commands into each installed shell. */

import { spawnSync } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { afterAll, expect, test } from 'vitest'
import { formatCommand, quoteForPosixShell } from '../../src/util/shell.ts'

/** The arguments with which each shell reads its input. Bash expands `!` only if it is interactive. */
const SHELLS = {
  sh: [],
  bash: ['--norc', '-i'],
  zsh: ['-f', '-i'],
  fish: ['--no-config', '-c', 'cat | source'],
  pwsh: ['-NoProfile', '-NonInteractive', '-Command', '-'],
}

const root = mkdtempSync(join(tmpdir(), 'holdfast-shell-'))
afterAll(() => rmSync(root, { recursive: true, force: true }))
writeFileSync(
  join(root, 'holdfast'),
  `#!/bin/sh\nprintf '<%s>' "$@" >>../calls; echo >>../calls\n`,
  { mode: 0o755 },
)

const PUNCTUATION = [
  ...Array.from({ length: 95 }, (_, index) => String.fromCharCode(32 + index)).filter((each) =>
    /\W/.test(each),
  ),
  ...'‘’‚‛“”„«»＂–—\u00A0'.split(''),
]
const NAMES = [
  ...PUNCTUATION.flatMap((each) => [
    each,
    `${each}a`,
    `a${each}`,
    `a${each}b`,
    `${each}a${each}`,
    `a${each}; touch MARK; #`,
    `a\\${each}; touch MARK; #`,
  ]),
  ...[
    '$(touch MARK)',
    '(touch MARK)',
    '{a,b}',
    '[a]',
    '1e3',
    '007',
    '1kb',
    '--url=x',
    '-a.b:c',
    '--%',
    '订单:1',
  ],
]

test.for(Object.entries(SHELLS))(
  '%s passes each name on unchanged, and runs nothing else',
  ([shell, args], { skip }) => {
    const home = mkdtempSync(join(root, shell))
    const cwd = mkdtempSync(join(home, 'cwd'))
    const url = 'redis://…@host/0?a=b&c=d'
    const format = (name: string): string => {
      const quotedName = shell === 'pwsh' ? undefined : quoteForPosixShell(name)
      return formatCommand('release', { name, quotedName }, url)
    }
    const names = NAMES.filter((name) => !format(name).includes('PUT_'))
    expect(names.length === NAMES.length).toBe(shell !== 'pwsh')
    const commands = names.map(format)
    const env = {
      PATH: `${root}${delimiter}${process.env['PATH']}`,
      HOME: home,
      LC_ALL: 'C.UTF-8',
      DOTNET_SYSTEM_GLOBALIZATION_INVARIANT: '1',
      POWERSHELL_TELEMETRY_OPTOUT: '1',
    }
    const input = `${commands.join('\n')}\n`
    // An interactive shell must not take over the terminal of the tests.
    const options = { input, cwd, env, detached: true }
    if (spawnSync(shell, args, options).error) skip(`${shell} is not installed`)
    expect(readFileSync(join(home, 'calls'), 'utf8').trimEnd().split('\n')).toEqual(
      names.map((name) =>
        name.startsWith('-')
          ? `<release><--url><${url}><--><${name}>`
          : `<release><${name}><--url><${url}>`,
      ),
    )
    expect(readdirSync(cwd)).toEqual([])
  },
)
