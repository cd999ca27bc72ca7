import { listLinks } from '../../packages.mjs'

/** tools/packages.mjs links these into the root, whose package.json does not list them. */
const linked = ['checks', 'coverage', 'integrations', 'site'].flatMap(listLinks)

export default {
  ignoreBinaries: [
    ...['bindfs', 'umount', 'wine', 'wineserver', 'cc'],
    ...['promtool', 'unshare', 'dpkg-query', 'dpkg-deb', 'apt-get', 'mvn', 'javac'],
    ...['attw', 'knip', 'oxfmt', 'oxlint', 'publint', 'vitepress'],
  ],
  ignoreExportsUsedInFile: { interface: true, type: true },
  workspaces: {
    '.': {
      entry: [
        'src/{index,entry-points/{redis,etcd,postgres,mysql,mongodb,file,store,kubernetes},fencing/index,testing/index,backends/*/index,telemetry/{otel,prometheus}}.ts',
        'src/ui/page/app.tsx',
        'bin/*.cjs',
        'bench/*.ts',
        'bench/faults/worker.ts',
        'bench/{jobs,recovery}/replica.ts',
        'examples/*.ts',
        'examples/demo/deposit.ts',
        'examples/{recipes,workers}/*.ts',
        'examples/orders-api/main.ts',
        'test/**/*.test.ts',
        'test/{cli,ui}/screens.ts',
        'test/harness/helpers/{cleanup-runner,progress-reporter}.ts',
        'test/robustness/tests/redis-client-worker.ts',
        'test/robustness/{fault-injection,soak}/worker.ts',
      ],
      project: ['{src,test,bench,examples}/**/*.{ts,tsx}', 'bin/*.cjs'],
      ignoreDependencies: ['@redis/client', new RegExp(`^(?:${linked.join('|')})$`)],
    },
    site: {
      entry: ['*.paths.ts', 'playground/node.ts', 'reference/main.ts'],
      ignoreDependencies: ['vue'],
    },
    tools: { entry: ['*.mjs', '{build,docs,test}/*.mjs'], project: ['*.mjs', '*/*.mjs'] },
  },
}
