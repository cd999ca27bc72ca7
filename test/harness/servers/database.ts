/** Real database servers for tests. Each has its own loopback port and data directory. */

import { type ChildProcess, execFile, execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import {
  chmodSync,
  chownSync,
  globSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { MongoClient } from 'mongodb'
import { createConnection, type RowDataPacket } from 'mysql2/promise'
import { findServer } from '../../../tools/servers.mjs'
import type { FakeClock } from '../clocks/fake-clock.ts'
import { killOnExit } from '../processes/kill-on-exit.ts'
import { pauseProcess } from '../processes/pause-process.ts'
import { createCertificates } from './certificates.ts'
import { freePort } from './free-port.ts'

const execute = promisify(execFile)

type Argv = readonly [program: string, ...args: string[]]

/** How to start one kind of server. */
export interface ServerSpec {
  /** The Debian package that contains the server. */
  readonly packageName: string
  readonly program: string | undefined
  /** Initializes the data directory, if the server does not do that itself. */
  readonly init?: (directory: string) => Argv | Promise<Argv>
  readonly args: (directory: string, port: number) => string[]
  readonly ready: RegExp
  /** Prepares the server after each start. */
  readonly afterStart?: (port: number) => Promise<void>
}

const postgresProgram = findServer('POSTGRES')
const postgres = postgresProgram && dirname(postgresProgram)

/** PostgreSQL. Its user is `test`. */
export const POSTGRES: ServerSpec = {
  packageName: 'postgresql',
  program: postgresProgram,
  init: (directory) => [
    join(postgres!, 'initdb'),
    ...['-D', directory, '-U', 'test', '-A', 'trust', '-E', 'UTF8', '--no-locale', '--no-sync'],
  ],
  args: (directory, port) => {
    const settings = [
      'listen_addresses=127.0.0.1',
      `port=${port}`,
      'unix_socket_directories=',
      'max_connections=200',
      'fsync=off',
    ]
    return ['-D', directory, ...settings.flatMap((setting) => ['-c', setting])]
  },
  ready: /ready to accept connections/,
}

/** PostgreSQL with `fsync` on, as in production. */
export const SYNCED_POSTGRES: ServerSpec = {
  ...POSTGRES,
  args: (directory, port) =>
    POSTGRES.args(directory, port).map((arg) => (arg === 'fsync=off' ? 'fsync=on' : arg)),
}

/** A standby of the server at port `primary`. It takes over after `SELECT pg_promote()`. */
export const postgresStandby = (primary: number): ServerSpec => ({
  ...POSTGRES,
  init: (directory) => [
    join(postgres!, 'pg_basebackup'),
    ...['-h', '127.0.0.1', '-p', `${primary}`, '-U', 'test', '-D', directory],
    ...['--write-recovery-conf', '--checkpoint=fast', '--no-sync'],
  ],
  // Before PostgreSQL 14, the message has no hyphen.
  ready: /ready to accept read[- ]only connections/,
})

/**
 * PgBouncer in transaction pooling mode, in front of a PostgreSQL server.
 *
 * @param more - Additional PgBouncer settings.
 */
export const pgbouncer = (server: number, ...more: string[]): ServerSpec => ({
  packageName: 'pgbouncer',
  program: globSync('/usr/sbin/pgbouncer').at(0),
  args: (directory, port) => {
    const lines = [
      '[databases]',
      `* = host=127.0.0.1 port=${server} user=test`,
      '[pgbouncer]',
      ...[
        'listen_addr=127.0.0.1',
        `listen_port=${port}`,
        'unix_socket_dir=',
        'auth_type=any',
        'pool_mode=transaction',
      ],
      ...more,
    ]
    writeFileSync(join(directory, 'pgbouncer.ini'), lines.join('\n'))
    return [join(directory, 'pgbouncer.ini')]
  },
  ready: /process up/,
})

/**
 * Pgpool in front of a primary and its standby. It routes apparent reads to the standby.
 *
 * @param overrides - Pgpool settings.
 */
export const pgpool = (
  primary: number,
  standby: number,
  overrides: Readonly<Record<string, string>> = {},
): ServerSpec => ({
  packageName: 'pgpool2',
  program: globSync('/usr/sbin/pgpool').at(0),
  args: (directory, port) => {
    const settings = {
      ...{
        backend_clustering_mode: 'streaming_replication',
        load_balance_mode: 'on',
        sr_check_user: 'test',
      },
      ...{
        listen_addresses: '127.0.0.1',
        port,
        num_init_children: 10,
        sr_check_database: 'postgres',
      },
      ...{
        socket_dir: directory,
        pcp_socket_dir: directory,
        logdir: directory,
        pid_file_name: `${directory}/pid`,
      },
      ...{ pcp_listen_addresses: '', health_check_period: 0 },
      ...{ backend_hostname0: '127.0.0.1', backend_port0: primary, backend_weight0: 0 },
      ...{ backend_hostname1: '127.0.0.1', backend_port1: standby, backend_weight1: 1 },
      ...overrides,
    }
    const lines = Object.entries(settings).map(([name, value]) => `${name} = '${value}'\n`)
    writeFileSync(join(directory, 'pgpool.conf'), lines.join(''))
    return [
      '-n',
      '-f',
      join(directory, 'pgpool.conf'),
      '-F',
      join(directory, 'none'),
      '-a',
      join(directory, 'none'),
    ]
  },
  ready: /successfully started/,
})

const GALERA = '/usr/lib/galera/libgalera_smm.so'

const mysqld = process.env['MYSQLD']

/** Keeps TLS off unless a test supplies a certificate. MySQL 8.4 removed `--skip-ssl`. */
const NO_CERTIFICATES = '--loose-auto-generate-certs=OFF'

/** MySQL. Its administrators are `root` and `test`, both without a password. */
const MYSQL: ServerSpec = {
  packageName: 'MySQL (MYSQLD=$(npm run -s servers mysql-9))',
  program: mysqld,
  init: (directory) => {
    const user = 'CREATE USER IF NOT EXISTS test;\nGRANT ALL ON *.* TO test WITH GRANT OPTION;\n'
    writeFileSync(join(directory, 'users.sql'), user)
    // mysqld refuses to initialize a directory that is not empty.
    return [
      mysqld!,
      '--no-defaults',
      '--initialize-insecure',
      NO_CERTIFICATES,
      `--datadir=${directory}/data`,
    ]
  },
  args: (directory, port) => [
    ...[
      '--no-defaults',
      `--datadir=${directory}/data`,
      `--tmpdir=${directory}`,
      `--init-file=${directory}/users.sql`,
    ],
    // Without `--lc-messages-dir`, errors have no message text.
    ...[
      `--lc-messages-dir=${join(dirname(mysqld!), '../share/mysql')}`,
      NO_CERTIFICATES,
      '--loose-skip-mysqlx',
    ],
    ...['--bind-address=127.0.0.1', `--port=${port}`, '--socket=socket'],
  ],
  ready: /ready for connections/,
}

/** MariaDB, without passwords. `MYSQLD=/path/to/mysqld` chooses MySQL. */
export const MARIADB: ServerSpec = mysqld
  ? MYSQL
  : {
      packageName: 'mariadb-server-core',
      program: findServer('MYSQLD'),
      args: (directory, port) => [
        ...[
          '--no-defaults',
          '--skip-grant-tables',
          `--datadir=${directory}`,
          `--tmpdir=${directory}`,
        ],
        // A socket path is limited to 107 bytes, so it is relative to the data directory.
        ...['--bind-address=127.0.0.1', `--port=${port}`, '--socket=socket'],
      ],
      ready: /ready for connections/,
    }

/** MariaDB with authentication, permissions and TLS. Its administrator is `root`. */
export const SECURED_MARIADB: ServerSpec = {
  ...MARIADB,
  init: async (directory) => {
    await createCertificates(directory)
    chmodSync(join(directory, 'server.key'), 0o644)
    if (mysqld) return MYSQL.init!(directory)
    const system = ['tables', 'tables_data'].map(
      (part) => `/usr/share/mysql/mysql_system_${part}.sql`,
    )
    const script = `printf 'CREATE DATABASE mysql;\nUSE mysql;\n' | cat - ${system.join(' ')} | grep -v @current_hostname | "$@"`
    return [
      'sh',
      '-c',
      script,
      'sh',
      MARIADB.program!,
      '--no-defaults',
      '--bootstrap',
      `--datadir=${directory}`,
      // Each server deletes the temporary tables that it finds there when it starts.
      `--tmpdir=${directory}`,
    ]
  },
  args: (directory, port) => [
    ...MARIADB.args(directory, port).filter((arg) => arg !== '--skip-grant-tables'),
    ...['ca=ca.crt', 'cert=server.crt', 'key=server.key'].map(
      (file) => `--ssl-${file.replace('=', `=${directory}/`)}`,
    ),
  ],
}

/** MariaDB as the first node of a Galera cluster. `cluster` is the replication port. */
export const galera = (cluster: number): ServerSpec => ({
  ...SECURED_MARIADB,
  packageName: 'galera-4',
  program: globSync(GALERA).length > 0 && !mysqld ? MARIADB.program : undefined,
  args: (directory, port) => [
    ...MARIADB.args(directory, port),
    ...[
      '--wsrep-on=ON',
      `--wsrep-provider=${GALERA}`,
      '--wsrep-cluster-address=gcomm://',
      '--binlog-format=ROW',
    ],
    ...[
      '--wsrep-node-address=127.0.0.1',
      `--wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:${cluster}`,
    ],
  ],
  ready: /Synchronized with group, ready for connections/,
})

/** A state transfer to a node that starts from a copy, and so only needs the position. */
const COPIED_STATE_TRANSFER = `#!/bin/sh
while [ $# -gt 0 ]; do case $1 in --role) role=$2;; --gtid) position=$2;; esac; shift; done
cd "$(dirname "$0")"
if [ $role = donor ]; then echo "$position 0" > new; mv new position; echo "done $position"; exit; fi
echo "ready 127.0.0.1:1/none"
for attempt in $(seq 600); do [ -f position ] && break; sleep 0.1; done
cat position
`

/** Starts the two nodes of an empty Galera cluster. */
export async function startGaleraPair(): Promise<{
  readonly nodes: readonly DatabaseServer[]
  end(): Promise<void>
}> {
  const scripts = mkdtempSync(join(tmpdir(), 'holdfast-galera-'))
  chmodSync(scripts, 0o777)
  writeFileSync(join(scripts, 'wsrep_sst_copied'), COPIED_STATE_TRANSFER, { mode: 0o755 })
  const createNode = async (port: number, peer = ''): Promise<ServerSpec> => {
    const spec = galera(port)
    const options = `gmcast.listen_addr=tcp://127.0.0.1:${port};ist.recv_addr=127.0.0.1:${await freePort()};gcache.size=32M`
    const args: ServerSpec['args'] = (...location) => [
      `PATH=${scripts}:${process.env['PATH']}`,
      spec.program!,
      ...spec.args(...location),
      '--innodb-log-file-size=16M',
      '--wsrep-sst-method=copied',
      `--wsrep-provider-options=${options}`,
      `--wsrep-cluster-address=gcomm://${peer}`,
    ]
    return { ...spec, program: 'env', args }
  }
  const firstPort = await freePort()
  const first = await DatabaseServer.start(await createNode(firstPort))
  const second = await DatabaseServer.start({
    ...(await createNode(await freePort(), `127.0.0.1:${firstPort}`)),
    async init(directory) {
      const admin = await createConnection(`mysql://test@127.0.0.1:${first.port}`)
      const [[row]] = await admin.query<RowDataPacket[]>('SELECT @@datadir AS source')
      await admin.query('FLUSH LOGS')
      await admin.end()
      first.freeze()
      await execute('cp', ['-a', `${row!['source']}/.`, directory]).finally(() => first.thaw())
      return ['rm', '-f', 'grastate.dat', 'gvwstate.dat', 'galera.cache']
    },
  })
  const nodes = [first, second]
  return {
    nodes,
    async end() {
      await Promise.all(nodes.map((node) => node.end()))
      rmSync(scripts, { recursive: true })
    },
  }
}

/** A standalone MongoDB server. */
export const SINGLE_MONGODB: ServerSpec = {
  packageName: 'MongoDB (npm run servers)',
  program: findServer('MONGOD'),
  args: (directory, port) => [
    ...[`--dbpath=${directory}`, '--bind_ip=127.0.0.1', `--port=${port}`, '--nounixsocket'],
    '--wiredTigerCacheSizeGB=0.25',
  ],
  ready: /"Waiting for connections"/,
}

/** A MongoDB server that is configured for a replica set, but not yet initiated. */
export const MONGODB_MEMBER: ServerSpec = {
  ...SINGLE_MONGODB,
  args: (directory, port) => [...SINGLE_MONGODB.args(directory, port), '--replSet=rs0'],
}

/** Initiates a replica set of the servers at these ports, and waits for a primary. */
export async function initiateReplicaSet(...ports: number[]): Promise<void> {
  const members = ports.map((port, _id) => ({ _id, host: `127.0.0.1:${port}` }))
  const settings = { electionTimeoutMillis: 3000, heartbeatIntervalMillis: 1000 }
  const first = new MongoClient(`mongodb://${members[0]!.host}/?directConnection=true`)
  const initiated = first
    .db('admin')
    .command({ replSetInitiate: { _id: 'rs0', members, settings } })
  // This fails after a restart, when the replica set is already initiated.
  await initiated.catch(() => {})
  await first.close()
  const all = new MongoClient(`mongodb://${members[0]!.host}/?replicaSet=rs0`)
  await all.db('admin').command({ ping: 1 })
  await all.close()
}

/** MongoDB as a replica set with one member. */
export const MONGODB: ServerSpec = { ...MONGODB_MEMBER, afterStart: initiateReplicaSet }

/** Returns `spec` with additional arguments for the server. */
export function withArgs(spec: ServerSpec, ...args: string[]): ServerSpec {
  return { ...spec, args: (directory, port) => [...spec.args(directory, port), ...args] }
}

/**
 * Returns `spec` with a fake clock. The clock's files are made accessible to all users,
 * because the server may run as `nobody`.
 */
export function withFakeClock(spec: ServerSpec, clock: FakeClock | undefined): ServerSpec {
  if (!clock) return spec
  const { env } = clock
  for (const path of Object.values(env)) chmodSync(dirname(path!), 0o755)
  chmodSync(env['HOLDFAST_FAKE_CLOCK']!, 0o666)
  const variables = Object.entries(env).map(([name, value]) => `${name}=${value}`)
  return {
    ...spec,
    program: 'env',
    args: (...location) => [...variables, spec.program!, ...spec.args(...location)],
  }
}

export class DatabaseServer {
  readonly port: number
  readonly #directory: string
  readonly #launch: () => Promise<ChildProcess>
  #process: ChildProcess

  private constructor(
    port: number,
    directory: string,
    launch: () => Promise<ChildProcess>,
    process: ChildProcess,
  ) {
    this.port = port
    this.#directory = directory
    this.#launch = launch
    this.#process = process
  }

  /** Returns whether the server is not installed, and prints a warning if so. */
  static isMissing({ packageName, program }: ServerSpec): boolean {
    if (program !== undefined) return false
    console.warn(`${packageName} is not installed: what needs it is not tested`)
    return true
  }

  static async start({
    program,
    init,
    args,
    ready,
    afterStart,
  }: ServerSpec): Promise<DatabaseServer> {
    const directory = mkdtempSync(join(tmpdir(), 'holdfast-database-'))
    // The servers refuse to run as root.
    const user =
      process.getuid?.() === 0 ? { uid: idOf('nobody', '-u'), gid: idOf('nobody', '-g') } : {}
    if (user.uid !== undefined) chownSync(directory, user.uid, user.gid)
    const spawnOptions = { ...user, cwd: directory }
    const [initProgram, ...initArgs] = (await init?.(directory)) ?? []
    if (initProgram !== undefined) await execute(initProgram, initArgs, spawnOptions)
    const port = await freePort()
    const launch = async (): Promise<ChildProcess> => {
      const server = spawn(program!, args(directory, port), {
        ...spawnOptions,
        stdio: ['ignore', 'pipe', 'pipe'],
      })
      killOnExit(server, 'SIGQUIT')
      const output: string[] = []
      await new Promise<void>((resolve, reject) => {
        server.once('error', reject)
        server.once('exit', () => reject(new Error(`${program} ended: ${output.join('\n')}`)))
        for (const input of [server.stdout, server.stderr])
          createInterface({ input }).on('line', (line) => {
            output.push(line)
            if (ready.test(line)) resolve()
          })
      })
      await afterStart?.(port)
      return server
    }
    return new DatabaseServer(port, directory, launch, await launch())
  }

  /** Kills all of the server's processes at once, like a host crash. Linux only. */
  async kill(): Promise<void> {
    const ended = once(this.#process, 'exit')
    const children = this.signalAll('SIGKILL')
    await ended
    // PostgreSQL refuses to start while a process of the old server is still there.
    while (children.some(isRunning)) await sleep(5)
  }

  /** Signals the main process and its children, and returns the children's ids. Linux only. */
  signalAll(signal: NodeJS.Signals): string[] {
    const { pid } = this.#process
    // MariaDB has no children.
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? []
    this.#process.kill(signal)
    for (const child of children) {
      try {
        process.kill(Number(child), signal)
      } catch {
        // The child has exited since it was listed.
      }
    }
    return children
  }

  /** Shuts the server down gracefully. PostgreSQL needs `SIGINT` to disconnect its clients. */
  async stop(signal: NodeJS.Signals): Promise<void> {
    const ended = once(this.#process, 'exit')
    if (this.#process.kill(signal)) await ended
  }

  /** Starts the server with its data, after `kill` or `stop`. */
  async restart(): Promise<void> {
    this.#process = await this.#launch()
  }

  /** Kills the server and restarts it with its data. */
  async crash(): Promise<void> {
    await this.kill()
    await this.restart()
  }

  /** Pauses the server's main process until `thaw`. */
  freeze(): void {
    pauseProcess(this.#process)
  }

  thaw(): void {
    this.#process.kill('SIGCONT')
  }

  async end(): Promise<void> {
    const ended = once(this.#process, 'exit')
    // SIGQUIT, unlike SIGKILL, lets PostgreSQL stop its children. `kill` returns false if the
    // server has already exited.
    if (this.#process.kill('SIGQUIT')) await ended
    rmSync(this.#directory, { recursive: true, force: true })
  }
}

function idOf(user: string, which: '-u' | '-g'): number {
  return Number(execFileSync('id', [which, user], { encoding: 'utf8' }))
}

/** Whether a process is still running. A zombie counts as exited. */
function isRunning(pid: string): boolean {
  try {
    return !readFileSync(`/proc/${pid}/stat`, 'utf8').includes(') Z ')
  } catch {
    return false
  }
}
