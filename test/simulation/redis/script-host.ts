/** A real `redis-server` that runs scripts in simulated time. See `sandbox.lua`. */

import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { REDIS_SERVER, versionOf } from '../../harness/servers/binaries.ts'

export interface ScriptCall {
  readonly source: string
  readonly keys: readonly string[]
  readonly args: readonly string[]
  /** The server's wall clock. */
  readonly nowMicros: number
  /** The text of each section of INFO. */
  readonly info?: Readonly<Record<string, string>> | undefined
  /** If the script has written, it runs again with these arguments, which saves a round trip. */
  readonly inspectArgs?: readonly string[] | undefined
}

export interface ScriptOutcome {
  readonly reply: unknown
  readonly messages: readonly (readonly [channel: string, text: string])[]
  /** How many keys have expired since the previous call. */
  readonly expiredKeyCount: number
  /** When the first key of the inspected queue expires, by the server's wall clock. */
  readonly keysExpireAt: number
  readonly hasWritten: boolean
  /** The first reply to `inspectArgs`, or `null`. */
  readonly inspection: unknown
}

const SANDBOX = readFileSync(new URL('sandbox.lua', import.meta.url), 'utf8')

/**
 * Runs the server `$1` in the directory `$2`, until its standard input closes. The kernel closes
 * that pipe however this process ends, whereas an exit handler would miss a signal.
 */
const SUPERVISOR = `
mkdir -m 700 "$2" || exit
"$1" --port 0 --unixsocket "$2/socket" --dir "$2" --save '' 2>&1 &
exec >&-
read -r _
kill -9 $!
wait
rm -r "$2"`

/** Returns why Redis cannot be simulated on this machine, if it cannot. */
export function getRedisSkipReason(): string | undefined {
  if (process.platform === 'win32') return 'it needs a POSIX shell'
  if (versionOf(REDIS_SERVER) !== undefined) return undefined
  return `${REDIS_SERVER} is not installed; run \`npm run servers\`, or set REDIS_SERVER`
}

let sharedHost: Promise<ScriptHost> | undefined

/** Returns this process's server, and starts it on first use. It serves one schedule at a time. */
export function getScriptHost(): Promise<ScriptHost> {
  return (sharedHost ??= startServer().then((path) => new ScriptHost(connect(path))))
}

/** Resolves with the path of the server's socket. */
async function startServer(): Promise<string> {
  const directory = join(tmpdir(), `holdfast-lua-${randomBytes(6).toString('hex')}`)
  const supervisor = spawn('sh', ['-c', SUPERVISOR, 'sh', REDIS_SERVER, directory], {
    // Ctrl-C must not end the supervisor before it has cleaned up.
    detached: true,
    stdio: ['pipe', 'pipe', 'ignore'],
  })
  supervisor.unref()
  const output: string[] = []
  for await (const line of createInterface({ input: supervisor.stdout })) {
    output.push(line)
    if (!/ready to accept connections/i.test(line)) continue
    supervisor.stdout.destroy()
    return join(directory, 'socket')
  }
  throw new Error(`${REDIS_SERVER} did not start: ${output.join('\n')}`)
}

/** Calls must not overlap. */
class ScriptHost {
  readonly #socket: Socket
  readonly #lines: AsyncIterator<string, undefined>
  readonly #shaBySource = new Map<string, string>()

  constructor(socket: Socket) {
    this.#socket = socket
    this.#lines = createInterface({ input: socket, crlfDelay: Infinity })[Symbol.asyncIterator]()
  }

  /** @throws If the script raises an error. No simulated fault can cause one. */
  async run({ source, ...input }: ScriptCall): Promise<ScriptOutcome> {
    const sha = this.#shaBySource.get(source) ?? (await this.#load(source))
    return JSON.parse(await this.#send('EVALSHA', sha, '0', JSON.stringify(input))) as ScriptOutcome
  }

  async deleteAllKeys(): Promise<void> {
    await this.#send('FLUSHDB')
  }

  async countKeys(): Promise<number> {
    return Number(await this.#send('DBSIZE'))
  }

  async #load(source: string): Promise<string> {
    const sandboxed = SANDBOX.replace('--[[SCRIPT]]', () => source)
    const sha = await this.#send('SCRIPT', 'LOAD', sandboxed)
    this.#shaBySource.set(source, sha)
    return sha
  }

  /** Sends a command whose reply is one line of text. */
  async #send(...words: readonly string[]): Promise<string> {
    const encoded = words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`)
    this.#socket.write(`*${words.length}\r\n${encoded.join('')}`)
    const line = await this.#readLine()
    if (line.startsWith('-')) throw new Error(line.slice(1))
    return line.startsWith('$') ? this.#readLine() : line.slice(1)
  }

  async #readLine(): Promise<string> {
    this.#socket.ref()
    const { value } = await this.#lines.next()
    this.#socket.unref()
    if (value === undefined) throw new Error(`${REDIS_SERVER} has exited`)
    return value
  }
}
