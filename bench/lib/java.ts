/** Runs the Java program in bench/java. */

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { home } from './home.ts'

const PROJECT = fileURLToPath(new URL('../java/', import.meta.url))
const GOAL = 'org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath'
const MIN_JDK = 25

/** Whether the worker can run. Only on Linux does a JVM read the same clock as Node.js. */
export function hasJava(): boolean {
  if (process.platform !== 'linux' || spawnSync('mvn', ['--version']).status !== 0) return false
  const { stdout } = spawnSync('javac', ['--version'], { encoding: 'utf8' })
  return Number(/^javac (\d+)/.exec(stdout)?.[1]) >= MIN_JDK
}

let classPath: string | undefined

/** Returns the arguments of `java` for Redisson's worker. */
export function prepareRedisson(): string[] {
  classPath ??= fetchJars()
  return ['-cp', classPath, join(PROJECT, 'FairLock.java')]
}

/** Fetches the jars that pom.xml pins, and returns their class path. */
function fetchJars(): string {
  const classPathFile = join(home, 'class-path')
  const args = ['--batch-mode', '--quiet', GOAL, `-Dmdep.outputFile=${classPathFile}`]
  const { status, stdout } = spawnSync('mvn', args, { cwd: PROJECT, encoding: 'utf8' })
  if (status !== 0)
    throw new Error(`Maven could not fetch Redisson. Check its access to Maven Central:\n${stdout}`)
  return readFileSync(classPathFile, 'utf8')
}
