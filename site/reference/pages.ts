/** The pages of the API reference, in the order of its index and of the site's menu. */

export interface ReferencePage {
  /** The file name in docs/api, without the extension. */
  readonly name: string
  readonly title: string
  /** What the page covers, for the index. */
  readonly summary: string
  /** The guide that explains the topic, relative to docs. */
  readonly guide: string
  /**
   * The exports of the main entry point that this page documents, in order. `*` matches any part of
   * a name. A page whose title is an entry point also documents that entry point's own exports.
   */
  readonly symbols?: readonly string[]
}

export const REFERENCE_PAGES: readonly ReferencePage[] = [
  {
    name: 'connect',
    title: 'connect() and its options',
    summary: 'URLs, driver clients and client-wide defaults',
    guide: 'backends/README.md#connection-urls',
    symbols: ['connect', 'ConnectOptions', 'Duration', 'Target'],
  },
  {
    name: 'client',
    title: 'Locks client',
    summary: 'every method of the client that `connect()` returns',
    guide: 'locking.md',
    symbols: ['Locks'],
  },
  {
    name: 'locks',
    title: 'Lock types and options',
    summary: 'acquisition options, mutexes, read-write locks and semaphores',
    guide: 'locking.md',
    symbols: [
      'AcquireOptions',
      'WaitOptions',
      'LeaseOptions',
      'TryRunResult',
      'Lockable',
      'ReadWriteLock',
      'Semaphore*',
    ],
  },
  {
    name: 'leases',
    title: 'Lease types',
    summary: 'leases on one name or several names, and detached leases',
    guide: 'locking.md',
    symbols: [
      'Lease',
      'BaseLease',
      'MultiLease',
      'LeaseState',
      'ReleaseOutcome',
      'Mode',
      'Detached*',
    ],
  },
  {
    name: 'elections',
    title: 'Election types',
    summary: 'campaigns, candidates and observers',
    guide: 'leader-election.md',
    symbols: ['Election', 'CampaignOptions', 'Candidate', 'Leader', 'ObserveOptions'],
  },
  {
    name: 'jobs',
    title: 'Job types',
    summary: 'job options, results and status',
    guide: 'jobs.md',
    symbols: [
      'Job',
      'JobOptions',
      'JobStartOptions',
      'JobContext',
      'JobResult',
      'JobRun*',
      'JobAttempt',
      'JobStatus',
      'JobRetry',
      'JobOperation*',
      'JobTriggerOptions',
    ],
  },
  {
    name: 'inspection',
    title: 'Admin methods and inspection types',
    summary: '`locks.admin`, holders, waiters, health checks and diagnostics',
    guide: 'troubleshooting.md',
    symbols: [
      'Admin',
      'LockStatus',
      'FailedTerm',
      'Participant',
      'OwnerInfo',
      'ParentLock',
      'Queue*',
      'RequestReleaseOptions',
      'Ping*',
      'Diagnostic',
    ],
  },
  {
    name: 'errors',
    title: 'Error codes and classes',
    summary: 'every error code, with its next step',
    guide: 'error-handling.md',
    symbols: [
      'HoldfastErrorCode',
      'isHoldfastError',
      'httpStatus',
      'HoldfastError',
      '*Error',
      'LossReason',
    ],
  },
  {
    name: 'warnings',
    title: 'Warning codes',
    summary: 'every warning code, and the logger interface',
    guide: 'monitoring.md',
    symbols: ['Logger'],
  },
  {
    name: 'events',
    title: 'Event payloads',
    summary: '`subscribe()` and every event',
    guide: 'monitoring.md',
    symbols: ['subscribe', 'HoldfastEvents', 'JobEvent', '*EventFields'],
  },
  {
    name: 'fencing',
    title: 'holdfast/fencing',
    summary: 'guards that reject stale fencing tokens',
    guide: 'fencing.md',
  },
  {
    name: 'testing',
    title: 'holdfast/testing',
    summary: 'an in-memory backend, simulated time and the conformance suite',
    guide: 'testing.md',
  },
  {
    name: 'redis',
    title: 'holdfast/redis',
    summary: 'a smaller entry point with only the Redis and Valkey backend',
    guide: 'backends/redis.md',
  },
  {
    name: 'etcd',
    title: 'holdfast/etcd',
    summary: 'a smaller entry point with only the etcd backend',
    guide: 'backends/etcd.md',
  },
  {
    name: 'postgres',
    title: 'holdfast/postgres',
    summary: 'a smaller entry point with only the PostgreSQL backend',
    guide: 'backends/postgres.md',
  },
  {
    name: 'mysql',
    title: 'holdfast/mysql',
    summary: 'a smaller entry point with only the MySQL and MariaDB backend',
    guide: 'backends/mysql.md',
  },
  {
    name: 'mongodb',
    title: 'holdfast/mongodb',
    summary: 'a smaller entry point with only the MongoDB backend',
    guide: 'backends/mongodb.md',
  },
  {
    name: 'kubernetes',
    title: 'holdfast/kubernetes',
    summary: 'locks in the Lease objects of Kubernetes',
    guide: 'backends/kubernetes.md',
  },
  {
    name: 'file',
    title: 'holdfast/file',
    summary: 'a smaller entry point with only the `file:` backend',
    guide: 'backends/file.md',
  },
  { name: 'ui', title: 'holdfast/ui', summary: 'the dashboard', guide: 'monitoring.md#dashboard' },
  {
    name: 'prometheus',
    title: 'holdfast/prometheus',
    summary: 'Prometheus metrics',
    guide: 'monitoring.md',
  },
  {
    name: 'otel',
    title: 'holdfast/otel',
    summary: 'OpenTelemetry metrics and spans',
    guide: 'monitoring.md#tracing',
  },
  {
    name: 'store',
    title: 'holdfast/store',
    summary: 'a backend on any compare-and-swap store',
    guide: 'custom-store.md',
  },
]
