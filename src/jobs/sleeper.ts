import type { Runtime } from '../runtime/runtime.ts'

/** The sleep of a loop. A wake-up between two sleeps skips the next one, so it is never lost. */
export class Sleeper {
  readonly #runtime: Runtime
  #isWoken = false
  #endSleep = (): void => {}

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  /** Does not keep the process alive. With `Infinity`, only `wake` ends it. */
  async sleep(ms: number): Promise<void> {
    if (!this.#isWoken)
      await new Promise<void>((resolve) => {
        const timer = ms === Infinity ? undefined : this.#runtime.after(Math.ceil(ms), resolve)
        this.#endSleep = () => {
          timer?.cancel()
          resolve()
        }
      })
    this.#isWoken = false
  }

  wake(): void {
    this.#isWoken = true
    this.#endSleep()
  }
}
