import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { readSnippet } from '../../tools/docs/pages.ts'

const isPromtoolMissing = spawnSync('promtool', ['--version']).error !== undefined

function testRules(path: string): string {
  const { stdout, stderr } = spawnSync('promtool', ['test', 'rules', path], { encoding: 'utf8' })
  return stdout + stderr
}

test.skipIf(isPromtoolMissing)('the alerts fire when they should, and at no other time', () => {
  expect(testRules('examples/monitoring/alerts.test.yml')).toContain('SUCCESS')
})

test.skipIf(isPromtoolMissing)("the guide's rules fire once an election and a job are gone", () => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-alerts-'))
  onTestFinished(() => rmSync(directory, { recursive: true }))
  writeFileSync(join(directory, 'required.yml'), readSnippet('required-alerts'))

  // Production has an outage from minute 10 to 60, and loses its replicas in minute 80.
  const inputs = {
    'holdfast_server_failures_total{namespace="production"}': '0x9 1+1x50 51x18 stale',
    'holdfast_leader_status{namespace="production",election="outbox"}': '1x9 0x50 1x18 stale',
    'holdfast_job_status{namespace="production",job_name="invoices",status="idle"}':
      '1x9 stale _x50 1x18 stale',
    'holdfast_leader_status{namespace="staging",election="outbox"}': '1x120',
    'holdfast_job_status{namespace="staging",job_name="invoices",status="idle"}': '1x120',
  }
  const expectFiring = (minute: number, names: readonly string[]): object => ({
    expr: 'count by (alertname) (ALERTS{alertstate="firing"})',
    eval_time: `${minute}m`,
    exp_samples: names.map((name) => ({ labels: `{alertname="${name}"}`, value: 1 })),
  })
  const scenario = {
    interval: '1m',
    input_series: Object.entries(inputs).map(([series, values]) => ({ series, values })),
    promql_expr_test: [
      expectFiring(55, ['LockServerUnavailable']),
      expectFiring(85, []),
      expectFiring(115, ['OutboxElectionAbsent', 'InvoicesJobAbsent']),
    ],
  }
  const ruleFiles = [resolve('examples/monitoring/alerts.yml'), 'required.yml']
  const path = join(directory, 'test.yml')
  writeFileSync(path, JSON.stringify({ rule_files: ruleFiles, tests: [scenario] }))
  expect(testRules(path)).toContain('SUCCESS')
})
