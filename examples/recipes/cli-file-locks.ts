/**
 * File locks in CLI tools. Several instances of a command-line tool or desktop application take
 * turns changing one settings file, and need no server.
 *
 * Replace `.my-tool` with your tool's directory, and import `changeSettings`. Code that only reads
 * the settings needs no lock, because `renameSync` replaces the file atomically.
 *
 * Always pass your tool's own lock directory to `connect`. `HOLDFAST_URL` can differ from one
 * terminal to the next, and instances with different directories do not exclude each other. Never
 * delete that directory while the tool is running, because that can cause two holders.
 *
 * Sandboxes and containers:
 * - File locks work across the boundary as long as both sides can write to the same lock directory.
 *   On Linux, that includes the sandboxes of Codex and Claude Code, bubblewrap and rootless Podman.
 *   For macOS and Windows, see docs/platforms.md.
 * - Many sandboxes make the home directory read-only, and locking then fails with
 *   `PERMISSION_DENIED`. Others, such as Snap, have a home directory of their own, so `~/` gives
 *   them separate locks.
 *
 * Crashed and suspended instances:
 * - If an instance is killed while it holds a lock, the next one usually continues immediately. It
 *   takes up to 30 seconds on a network drive, or if the killed instance has left child processes
 *   running.
 * - An instance that is suspended with Ctrl-Z blocks the others for up to ten minutes. After five
 *   seconds, they print a warning that names it. Set `wait` if your tool should give up sooner. It
 *   then waits without the warning, and the error names the instance.
 */
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { connect } from 'holdfast'

type Settings = Record<string, unknown>

const locks = connect('file:~/.my-tool/locks')
const file = join(homedir(), '.my-tool', 'settings.json')

/** @param change - Modifies the settings in place. If it throws, nothing is saved. */
export function changeSettings(change: (settings: Settings) => unknown): Promise<void> {
  return locks.run('settings', async (lease) => {
    const json = existsSync(file) ? readFileSync(file, 'utf8') : '{}'
    const settings = JSON.parse(json) as Settings
    await change(settings)
    lease.assertHeld()
    writeFileSync(`${file}.new`, JSON.stringify(settings, undefined, 2))
    renameSync(`${file}.new`, file)
  })
}
