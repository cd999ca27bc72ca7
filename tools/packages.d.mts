/** The part of packages.mjs that TypeScript files use. */

type PackageName = 'checks' | 'integrations' | 'site' | 'peers' | 'prisma'

export function installPackages(...names: readonly PackageName[]): Promise<void>
export function readDependencies(name: PackageName): Readonly<Record<string, string>>
export function listLinks(name: PackageName): string[]
