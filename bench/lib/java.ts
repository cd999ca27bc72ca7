/** Runs the Java program in bench/java. */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { home } from './home.ts'

const PROJECT = fileURLToPath(new URL('../java/', import.meta.url))
const GOAL = 'org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath'

/** Whether a JDK and Maven are installed. */
export function hasJava(): boolean {
  return ['javac', 'mvn'].every((program) => spawnSync(program, ['--version']).status === 0)
}

/** Fetches the jars that pom.xml pins, and returns the arguments of `java` for Redisson's worker. */
export function prepareRedisson(): string[] {
  const classPathFile = join(home, 'class-path')
  const args = ['--batch-mode', '--quiet', GOAL, `-Dmdep.outputFile=${classPathFile}`]
  const { status, stdout } = spawnSync('mvn', args, { cwd: PROJECT, encoding: 'utf8' })
  if (status !== 0)
    throw new Error(`Maven could not fetch Redisson. Check its access to Maven Central:\n${stdout}`)
  return ['-cp', readFileSync(classPathFile, 'utf8'), join(PROJECT, 'FairLock.java')]
}
