/**
 * Imitates what managed services forbid. Scripts may not call `INFO` on Redis Cloud, and must have a
 * key on ElastiCache Serverless, whose reply is from django/channels_redis#379.
 */

import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { pipeline } from 'node:stream'

export interface Restrictions {
  /** The error for a script that calls `INFO`. */
  readonly infoInScriptError?: string
  readonly needsKey?: boolean
  /** What happens to the command `INFO`. With `omit-memory`, it reports only the other sections. */
  readonly onInfo?: 'close' | 'refuse' | 'omit-memory'
}

export interface ManagedProxy {
  readonly port: number
  readonly url: string
  /** The name of each command that clients have sent, with a list for each connection. */
  readonly commands: readonly (readonly string[])[]
  end(): Promise<void>
}

/** @param getRedisPort - A cluster node must announce the proxy's port, so it starts later. */
export async function startManagedProxy(
  getRedisPort: () => number,
  restrictions: Restrictions,
): Promise<ManagedProxy> {
  const commands: string[][] = []
  const stop = new AbortController()
  const listener = createServer({ noDelay: true }, (client) => {
    const names: string[] = []
    commands.push(names)
    const port = getRedisPort()
    const server = connect({ port, host: '127.0.0.1', noDelay: true, signal: stop.signal })
    async function* filter(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
      for await (const [name = '', ...args] of readCommands(chunks)) {
        names.push(name.toUpperCase())
        const words = restrict([name.toUpperCase(), ...args], restrictions)
        const bulks = words.map((word) => `$${word.length}\r\n${word}\r\n`)
        yield Buffer.from(`*${words.length}\r\n${bulks.join('')}`, 'latin1')
      }
    }
    // An error closes both sockets, which the client reports.
    pipeline(client, filter, server, client, () => {})
  })
  await once(listener.listen(0, '127.0.0.1'), 'listening')
  const { port } = listener.address() as AddressInfo
  return {
    port,
    url: `redis://127.0.0.1:${port}`,
    commands,
    async end() {
      stop.abort()
      await once(listener.close(), 'close')
    },
  }
}

/** Replaces a refused command, so that Redis sends the refusal in order with its other replies. */
function restrict(
  command: string[],
  { infoInScriptError, needsKey, onInfo }: Restrictions,
): string[] {
  const [name, source = '', keyCount] = command
  const refuse = (error: string): string[] => ['EVAL', 'return { err = ARGV[1] }', '0', error]
  if (name === 'EVAL' && needsKey && keyCount === '0')
    return refuse('ERR Lua scripts without any input keys are not supported.')
  if (name === 'EVAL' && infoInScriptError && source.includes("'INFO'"))
    return refuse(infoInScriptError)
  if (name !== 'INFO' || !onInfo) return command
  if (onInfo === 'close') throw new Error('the proxy does not know INFO')
  if (onInfo === 'refuse') return refuse("ERR unknown command 'INFO'")
  const sections = ['server', 'replication', 'persistence']
  return [
    'EVAL',
    `return ${sections.map((each) => `redis.call('INFO', '${each}')`).join(' .. ')}`,
    '0',
  ]
}

async function* readCommands(chunks: AsyncIterable<Buffer>): AsyncGenerator<string[]> {
  let pending = ''
  let words: string[] = []
  let wordCount = 0
  for await (const chunk of chunks) {
    pending += chunk.toString('latin1')
    for (;;) {
      const [header, count, length] = /^(?:\*(\d+)\r\n)?\$(\d+)\r\n/.exec(pending) ?? []
      if (!header) break
      const end = header.length + Number(length)
      if (pending.length < end + 2) break
      if (count) [words, wordCount] = [[], Number(count)]
      words.push(pending.slice(header.length, end))
      pending = pending.slice(end + 2)
      if (words.length === wordCount) yield words
    }
  }
}
