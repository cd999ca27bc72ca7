/** The types that examples/workers uses. In a real project, `wrangler types` generates them. */

declare module 'cloudflare:workers' {
  export class DurableObject {
    protected readonly ctx: {
      readonly storage: {
        readonly kv: {
          // oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- As in workerd.
          get<T>(key: string): T | undefined
          put(key: string, value: unknown): void
        }
        setAlarm(time: number): Promise<void>
        deleteAll(): Promise<void>
      }
    }
    alarm?(): Promise<void>
  }
}

interface DurableObjectNamespace<T> {
  getByName(name: string): T
}
