import { expect, test } from 'vitest'
import { LeaderChangeMonitor } from '../../../../src/backends/etcd/grpc/leader-change-monitor.ts'
import { sleepFor } from '../../../../src/runtime/runtime.ts'
import { simulatedTime } from '../../../../src/testing/simulated.ts'

function createMonitor() {
  const time = simulatedTime()
  const runtime = time.runtime()
  const member = { raftTerm: 2, probeCount: 0 }
  const reply = () => [
    { header: { clusterId: 1n, memberId: 1n, revision: 1, raftTerm: member.raftTerm } },
  ]
  const monitor = new LeaderChangeMonitor(runtime, async () => {
    member.probeCount += 1
    return reply()
  })
  const outcomes: string[] = []
  const call = (latencyMs: number): void =>
    void monitor.track(sleepFor(runtime, latencyMs).then(reply)).then(
      () => outcomes.push('answered'),
      () => outcomes.push('failed'),
    )
  return { time, member, monitor, outcomes, call }
}

test('a lone call fails soon after an election, and not before', async () => {
  const { time, member, outcomes, call } = createMonitor()
  call(7000)
  await time.advance(1400)
  expect(outcomes).toEqual([])
  member.raftTerm += 1
  await time.advance(550)
  expect(outcomes).toEqual(['failed'])
})

test('a call fails in time for a resend if the election ends before the first probe', async () => {
  const { time, member, outcomes, call } = createMonitor()
  call(7000)
  member.raftTerm += 1
  await time.advance(2400)
  expect(outcomes).toEqual(['failed'])
})

test('a slow call succeeds while the term stays the same', async () => {
  const { time, member, monitor, outcomes, call } = createMonitor()
  monitor.raftTerm = member.raftTerm
  call(4000)
  await time.advance(5000)
  expect(outcomes).toEqual(['answered'])
})

test('a member that replies promptly gets no probe', async () => {
  const { time, member, call } = createMonitor()
  for (let pauseMs = 0; pauseMs < 1000; pauseMs += 10) {
    call(200)
    await time.advance(pauseMs)
  }
  expect(member.probeCount).toBe(0)
})
