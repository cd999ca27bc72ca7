/** The commands with a `kubernetes://` URL, on a real API server with RBAC. */

import { existsSync } from 'node:fs'
import { afterAll, beforeAll, describe, expect, test, type TestContext } from 'vitest'
import {
  type CliProcess,
  CliSandbox,
  DAILY,
  isProcessRunning,
  until,
} from '../harness/helpers/cli.ts'
import { freePort } from '../harness/servers/free-port.ts'
import { type KubernetesAccount, KubernetesServer } from '../harness/servers/kubernetes.ts'

/** Logs the candidate's name, the command's pid and the fencing token, and runs until `go` exists. */
const SCRIPT = `echo "$WHO $$ $HOLDFAST_FENCING_TOKEN" >> $DIR/log
  while [ ! -e $DIR/go ]; do sleep 0.05; done`
/** A killed holder blocks the others for this long. A busy machine must not lose the lease. */
const TTL = ['--ttl', '10s']

let server: KubernetesServer

/** The CLI of a service account in a namespace of its own. */
class Cli {
  readonly sandbox: CliSandbox
  readonly account: KubernetesAccount
  readonly #env: NodeJS.ProcessEnv

  constructor(account: KubernetesAccount, { onTestFinished }: TestContext) {
    this.account = account
    this.sandbox = new CliSandbox(`kubernetes://${account.namespace}`, onTestFinished)
    // The URL's namespace takes precedence over that of the context.
    const KUBECONFIG = server.writeKubeconfig({ ...account, namespace: 'default' })
    this.#env = { KUBECONFIG, HOLDFAST_URL: this.sandbox.url }
  }

  /** Starts `holdfast` with a command line that is split at spaces. */
  start(line: string, env: NodeJS.ProcessEnv = {}): CliProcess {
    return this.sandbox.start(line.split(' '), { env: { ...this.#env, ...env } })
  }

  startScript(args: readonly string[], who: string): CliProcess {
    const env = { ...this.#env, WHO: who }
    return this.sandbox.start([...args, '--', 'sh', '-c', SCRIPT], { env })
  }

  readRuns(): { readonly who: string; readonly pid: number; readonly fencingToken: bigint }[] {
    const log = existsSync(this.sandbox.path('log')) ? this.sandbox.read('log') : ''
    return [...log.matchAll(/^(\w+) (\d+) (\d+)\n/gm)].map(([, who, pid, fencingToken]) => ({
      who: who!,
      pid: Number(pid),
      fencingToken: BigInt(fencingToken!),
    }))
  }

  waitForRuns(count: number): Promise<void> {
    return until(() => this.readRuns().length >= count, `run ${count} of the script`)
  }
}

/**
 * Starts three processes, and kills the one that runs the script while the others wait. Resolves
 * when one of those has taken over.
 */
async function failOver(
  cli: Cli,
  args: readonly string[],
): Promise<{ next: CliProcess; last: CliProcess }> {
  const processes = new Map(
    ['a', 'b', 'c'].map((who) => [who, cli.startScript([...args, '-v'], who)]),
  )
  await cli.waitForRuns(1)
  const first = cli.readRuns()[0]!
  const killed = processes.get(first.who)!
  processes.delete(first.who)
  for (const waiter of processes.values()) await waiter.waitForStderr(/waiting for .* of \d/)
  expect(cli.readRuns()).toHaveLength(1)

  killed.kill('SIGKILL')
  await cli.waitForRuns(2)
  const second = cli.readRuns()[1]!
  // The watchdog has ended the command of the killed process.
  expect(isProcessRunning(first.pid)).toBe(false)
  expect(second.fencingToken).toBeGreaterThan(first.fencingToken)
  const next = processes.get(second.who)!
  processes.delete(second.who)
  return { next, last: [...processes.values()][0]! }
}

describe.skipIf(KubernetesServer.isMissing()).concurrent('on Kubernetes', () => {
  beforeAll(async () => void (server = await KubernetesServer.start()))
  afterAll(() => server.end())

  test('three candidates elect one leader, and the next one after a crash', async (context) => {
    const cli = new Cli(await server.createAccount(), context)
    const { next } = await failOver(cli, ['lead', 'scheduler', ...TTL])
    expect(cli.readRuns()).toHaveLength(2)
    next.kill('SIGTERM')
    await cli.waitForRuns(3)
    expect(new Set(cli.readRuns().map(({ who }) => who)).size).toBe(3)
  })

  test('of three processes, one repeats a cron job that crashed, and one skips it', async (context) => {
    const cli = new Cli(await server.createAccount(), context)
    const { next, last } = await failOver(cli, ['run', 'report', ...DAILY, '--wait', '5m', ...TTL])
    cli.sandbox.finishHolder()
    expect(await next.ended).toMatchObject({ code: 0 })
    expect(await last.ended).toMatchObject({ code: 0 })
    expect(cli.readRuns()).toHaveLength(2)
  })

  test('ls and the dashboard show a holder, and the command that show prints ends it', async (context) => {
    const cli = new Cli(await server.createAccount(), context)
    const holder = cli.startScript(['run', 'deploy'], 'holder')
    await cli.waitForRuns(1)
    expect((await cli.start('ls').ended).stdout).toMatch(
      new RegExp(`^deploy +held +\\S+ pid ${holder.pid} `, 'm'),
    )

    const ui = cli.start('ui')
    await until(() => ui.stdout.endsWith('\n'), "the dashboard's URL")
    const readDashboard = async (): Promise<string> =>
      (await fetch(`${ui.stdout.trim()}data`)).text()
    await until(
      async () => (await readDashboard()).includes('"deploy"'),
      'the lock in the dashboard',
    )

    const { stdout } = await cli.start('show deploy').ended
    const line = `release deploy --request --url ${cli.sandbox.url}`
    expect(stdout).toContain(`holdfast ${line}\n`)
    expect(await cli.start(line).ended).toMatchObject({ code: 0, stdout: 'deploy is released\n' })
    expect(await holder.ended).toMatchObject({ signal: 'SIGTERM' })
  })

  test("a detached lease passes between commands, in the context's namespace", async (context) => {
    const cli = new Cli(await server.createAccount(), context)
    const env = { HOLDFAST_URL: 'kubernetes://', KUBECONFIG: server.writeKubeconfig(cli.account) }
    const acquired = await cli.start('acquire deploy --ttl 30m', env).ended
    expect(acquired).toMatchObject({ code: 0 })
    const token = { HOLDFAST_TOKEN: acquired.stdout }
    expect(await cli.start('renew deploy --ttl 1h', token).ended).toMatchObject({ code: 0 })
    expect(await cli.start('release deploy', token).ended).toMatchObject({ code: 0 })
  })

  test('doctor: 0 with the Role, 77 without a verb, 69 if the server is unreachable', async (context) => {
    const cli = new Cli(await server.createAccount(), context)
    expect(await cli.start('doctor').ended).toMatchObject({
      code: 0,
      stdout: expect.stringContaining(`the namespace "${cli.account.namespace}"`),
    })
    const { namespace } = cli.account
    const reader = await server.createAccount({ namespace, verbs: ['get', 'list', 'watch'] })
    expect(
      await cli.start('doctor', { KUBECONFIG: server.writeKubeconfig(reader) }).ended,
    ).toMatchObject({ code: 77, stdout: expect.stringContaining('create') })
    const unreachable = server.writeKubeconfig(cli.account, { port: await freePort() })
    expect(await cli.start('doctor', { KUBECONFIG: unreachable }).ended).toMatchObject({ code: 69 })
  })
})
