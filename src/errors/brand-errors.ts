/**
 * Makes `instanceof` recognize errors from other copies of this package, as found in monorepos.
 *
 * @param classes - Keyed by name, because a bundler may have renamed the classes.
 */
export function brandErrors(classes: Readonly<Record<string, Function>>): void {
  for (const [name, errorClass] of Object.entries(classes)) {
    const brand = Symbol.for(`holdfast.${name}`)
    Object.defineProperty(errorClass.prototype, brand, { value: true })
    Object.defineProperty(errorClass, Symbol.hasInstance, {
      // Subclasses inherit this `Symbol.hasInstance` method. They use the default prototype check,
      // or else every instance of the parent class would match the subclass too.
      value(this: Function, thrown: unknown): boolean {
        return this === errorClass
          ? brand in Object(thrown)
          : Function.prototype[Symbol.hasInstance].call(this, thrown)
      },
    })
  }
}
