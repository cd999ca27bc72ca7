/**
 * Locks in a directory that other machines may see, such as a home directory on a network drive.
 *
 * Nobody there can append to a log in one piece, or ask the kernel who is alive. But a hard link makes a name only if there is none yet, for
 * all machines. So each lock has its queue in a document, as in a database (`../register/`), and only the ttl says that a holder has died.
 *
 *   names/HASH/N   version N of the queue of one name. The highest one counts
 */
import { createHash } from 'node:crypto'
import { chmod, link, mkdir, readFile, readdir, rename, rm, stat, unlink, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import type { Backend } from '../../contract.ts'
import { BackendError } from '../../contract.ts'
import { codeOf } from '../../problems.ts'
import { realRuntime } from '../../time/runtime.ts'
import { RegisterBackend } from '../register/backend.ts'
import type { Change, Found, Store } from '../register/store.ts'
import { CLOCKS_DIFFER_MS } from '../register/store.ts'
import { ok } from '../shared/findings.ts'
import type { Modes } from './directory.ts'
import { prepareDirectory } from './directory.ts'
import { fileError } from './errors.ts'

/** What a file contains, as JSON. */
interface Version {
  readonly name: string
  readonly version: string
  readonly text: string
  /** Then all entries have ended, unless somebody has written another version. */
  readonly endsAt: number
}

interface Newest extends Version {
  readonly number: number
}

const MONTH_MS = 30 * 86_400_000

/** @throws BackendError if nobody may lock there */
export function drive(directory: string, shared: boolean): Backend {
  return new RegisterBackend(new Drive(directory, prepareDirectory(directory, shared, 'names')))
}

export class Drive implements Store {
  readonly kind = 'file'
  readonly clocksDifferMs: number = CLOCKS_DIFFER_MS
  readonly checksDeadline = true
  readonly #directory: string
  readonly #modes: Modes

  constructor(directory: string, modes: Modes) {
    this.#directory = directory
    this.#modes = modes
  }

  read(name: string): Promise<Found> {
    return this.#guarded(async () => {
      const { version = '', text = '' } = (await newest(this.#folder(name))) ?? {}
      return { version, text, nowMs: realRuntime.wallMs() }
    })
  }

  write({ name, replaces, version, text, endsInMs, deadlineAt = Infinity }: Change): Promise<boolean> {
    return this.#guarded(async () => {
      const folder = this.#folder(name)
      const last = await newest(folder)
      const now = realRuntime.wallMs()
      if ((last?.version ?? '') !== replaces || now > deadlineAt) return false
      const written = JSON.stringify({ name, version, text, endsAt: now + endsInMs } satisfies Version)
      // Later numbers are larger, also if the folder was removed in between.
      if (!last) return this.#begin(folder, Math.floor(now), written)
      const number = last.number + 1
      if (!(await this.#link(folder, number, written))) return false
      const numbers = await numbersIn(folder)
      // 1. We read number 7, and are frozen.  2. Others write 8, 9 and 10, and remove 8.  3. We write 8 once more, and it counts for nobody. Or
      // it did count, and others were quick.
      if (Math.max(...numbers) !== number) throw new Error('somebody else has written at the same time')
      // The last one stays for those who are about to read it.
      await Promise.all(numbers.filter((each) => each < number - 1).map((each) => remove(join(folder, String(each)))))
      return true
    })
  }

  list(prefix: string, after: string): Promise<readonly string[]> {
    return this.#guarded(async () => {
      const all = await Promise.all((await this.#folders()).map(newest))
      const names = all.flatMap((each) => each?.name ?? [])
      return names.filter((name) => name.startsWith(prefix) && Buffer.from(name).compare(Buffer.from(after)) > 0).sort()
    })
  }

  async diagnose(): Promise<ReturnType<typeof ok>[]> {
    return [ok('scope', 'all machines that see this directory take part, if their clocks agree to a second')]
  }

  async close(): Promise<void> {}

  /** Makes the folder of a new name, and removes those that nobody has needed for a month. @returns whether there was none yet */
  async #begin(folder: string, number: number, text: string): Promise<boolean> {
    const temporary = join(this.#directory, 'names', `tmp.${realRuntime.token()}`)
    for (const each of await this.#folders()) {
      if (((await newest(each))?.endsAt ?? Infinity) + MONTH_MS > realRuntime.wallMs()) continue
      await rename(each, temporary)
      await rm(temporary, { recursive: true })
    }
    await mkdir(temporary)
    try {
      await chmod(temporary, this.#modes.directory)
      await this.#write(join(temporary, String(number)), text)
      await rename(temporary, folder)
      return true
    } catch (error) {
      await rm(temporary, { recursive: true, force: true })
      if (await stat(folder).catch(() => {})) return false
      throw error
    }
  }

  async #write(path: string, text: string): Promise<void> {
    await writeFile(path, text)
    await chmod(path, this.#modes.file)
  }

  /** @returns whether the file was made. If there is one with this number, it stays */
  async #link(folder: string, number: number, text: string): Promise<boolean> {
    const temporary = join(folder, `tmp.${realRuntime.token()}`)
    await this.#write(temporary, text)
    try {
      await link(temporary, join(folder, String(number)))
      return true
    } catch (cause) {
      // The answer of a file server may be lost. Then the second try finds the name taken, by us.
      if ((await stat(temporary)).nlink === 2) return true
      if (codeOf(cause) === 'EEXIST') return false
      const text = `the lock store ${this.#directory} is on a drive without hard links; use a directory elsewhere: file:/some/dir`
      throw new BackendError('MISCONFIGURED', text, { cause })
    } finally {
      await remove(temporary)
    }
  }

  #folder(name: string): string {
    return join(this.#directory, 'names', createHash('sha256').update(name).digest('hex'))
  }

  async #folders(): Promise<string[]> {
    const names = join(this.#directory, 'names')
    return (await readdir(names)).filter((each) => !each.startsWith('tmp.')).map((each) => join(names, each))
  }

  async #guarded<T>(work: () => Promise<T>): Promise<T> {
    try {
      return await work()
    } catch (error) {
      throw fileError(this.#directory, error)
    }
  }
}

/** The version that counts. */
async function newest(folder: string): Promise<Newest | undefined> {
  for (;;) {
    const number = Math.max(-1, ...(await numbersIn(folder)))
    if (number < 0) return undefined
    try {
      return { number, ...(JSON.parse(await readFile(join(folder, String(number)), 'utf8')) as Version) }
    } catch (error) {
      // Others have written twice in between.
      if (codeOf(error) !== 'ENOENT' && codeOf(error) !== 'ESTALE') throw error
    }
  }
}

async function numbersIn(folder: string): Promise<number[]> {
  try {
    return (await readdir(folder)).map(Number).filter(Number.isInteger)
  } catch (error) {
    if (codeOf(error) === 'ENOENT') return []
    throw error
  }
}

async function remove(path: string): Promise<void> {
  await unlink(path).catch(() => {
    // The next writer removes it.
  })
}
