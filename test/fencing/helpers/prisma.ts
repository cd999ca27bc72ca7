/** Generates Prisma clients for the tables of the tests. */

import { execFile } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import { installPackages } from '../../../tools/packages.mjs'

/** The matrix sets this to a folder with other versions of all SQL clients. */
const OTHER_CLIENTS: string | undefined = process.env['HOLDFAST_SQL_CLIENTS']
export const PRISMA_FOLDER: string = OTHER_CLIENTS ?? resolve('tools/deps/prisma')

/** Returns a folder that has Prisma 8. The oldest clients lack it, because it needs a newer `pg`. */
export async function installPrisma8(): Promise<string> {
  if (OTHER_CLIENTS && existsSync(join(OTHER_CLIENTS, 'node_modules/@prisma/orm-postgres')))
    return OTHER_CLIENTS
  await installPackages('prisma')
  return resolve('tools/deps/prisma')
}

const MODELS = `
  model Account {
    id      Int @id
    balance Int
    @@map("account")
  }
  model Write {
    id Int @id
    @@map("writes")
  }`

export interface PrismaProject {
  /** Contains the client in `generated/`, and resolves Prisma's packages. */
  readonly folder: string
  /** Runs a command of Prisma's CLI, and returns its output. */
  prisma(...args: readonly string[]): Promise<string>
  end(): void
}

export async function createPrismaProject(
  dialect: 'postgres' | 'mysql',
  moreModels = '',
): Promise<PrismaProject> {
  if (!OTHER_CLIENTS) await installPackages('prisma')
  const folder = mkdtempSync(join(PRISMA_FOLDER, 'generated-'))
  const schema = `
    generator client {
      provider = "prisma-client"
      output   = "./generated"
    }
    datasource db {
      provider = "${dialect === 'postgres' ? 'postgresql' : 'mysql'}"
    }
    ${MODELS}
    ${moreModels}`
  writeFileSync(join(folder, 'schema.prisma'), schema)
  writeFileSync(join(folder, 'package.json'), '{ "type": "module" }')
  const cli = join(PRISMA_FOLDER, 'node_modules/prisma/build/index.js')
  const run = async (args: readonly string[], variables?: object): Promise<string> => {
    const env = { ...process.env, CHECKPOINT_DISABLE: '1', ...variables }
    return (await promisify(execFile)(process.execPath, [cli, ...args], { cwd: folder, env }))
      .stdout
  }
  // The CLI would download its engine for migrations, which `generate` does not use.
  await run(['generate', '--schema', 'schema.prisma'], {
    PRISMA_SCHEMA_ENGINE_BINARY: process.execPath,
  })
  const prisma = (...args: readonly string[]): Promise<string> => run(args)
  return { folder, prisma, end: () => rmSync(folder, { recursive: true, force: true }) }
}
