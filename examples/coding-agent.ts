/**
 * A small coding agent. Its users start many copies, in many checkouts, and all copies share one
 * login and one settings file.
 *
 * `node coding-agent.ts http://localhost:3000 5` takes five turns with the provider at this URL.
 */
import { readFileSync, renameSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { connect } from 'holdfast'

interface Login {
  readonly access: string
  readonly refresh: string
}
interface Settings {
  readonly turns?: number
}

// An exit during a refresh would lose the new token, so Ctrl-C lets the refresh finish.
const locks = connect('file:~/.my-agent/locks', { handleSignals: true })
const pathOf = (name: string): string => join(homedir(), '.my-agent', name)

/** Reads need no lock, because `save` replaces the file atomically. */
function load(name: string): unknown {
  return JSON.parse(readFileSync(pathOf(name), 'utf8'))
}

function save(name: string, value: unknown): void {
  writeFileSync(pathOf(`${name}.new`), JSON.stringify(value), { mode: 0o600 })
  renameSync(pathOf(`${name}.new`), pathOf(name))
}

/**
 * The provider has refused `old`. It accepts each refresh token once, so one process uses it, and
 * the others read what it got.
 */
function renewLogin(old: Login): Promise<Login> {
  return locks.run('login', async (lease) => {
    const current = load('login.json') as Login
    if (current.access !== old.access) return current
    lease.assertHeld()
    const response = await fetch(`${provider}/refresh`, {
      headers: { authorization: current.refresh },
    })
    const next = (await response.json()) as Login
    save('login.json', next)
    return next
  })
}

async function takeTurn(): Promise<void> {
  for (let login = load('login.json') as Login; ; login = await renewLogin(login)) {
    const { status } = await fetch(`${provider}/turn`, { headers: { authorization: login.access } })
    if (status !== 401) break
  }
  await locks.run('settings', (lease) => {
    const settings = load('settings.json') as Settings
    lease.assertHeld()
    save('settings.json', { ...settings, turns: (settings.turns ?? 0) + 1 })
  })
}

const [provider, turns] = process.argv.slice(2)
for (let turn = 0; turn < Number(turns); turn += 1) await takeTurn()
await locks.close()
