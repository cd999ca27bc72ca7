/** Orders by code units, which gives the same order in every process, whatever its locale. */
export function compareByName(a: { readonly name: string }, b: { readonly name: string }): number {
  return a.name < b.name ? -1 : 1
}
