/**
 * Make `instanceof` recognize the errors of another copy of this package. A monorepo has one for each version of a client.
 *
 * @param classes by name, because a bundler may have renamed them
 */
export function recognize(classes: Readonly<Record<string, Function>>): void {
  for (const [name, own] of Object.entries(classes)) {
    const mark = Symbol.for(`holdfast.${name}`)
    Object.defineProperty(own.prototype, mark, { value: true })
    Object.defineProperty(own, Symbol.hasInstance, {
      // Classes that users derive from it inherit this.
      value(this: Function, thrown: unknown): boolean {
        return this === own
          ? mark in Object(thrown)
          : Function.prototype[Symbol.hasInstance].call(this, thrown)
      },
    })
  }
}
