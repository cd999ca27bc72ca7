import { closeSync, mkdtempSync, openSync, realpathSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import {
  listOpenFds,
  listPids,
  parseProcessStat,
  readAncestorPids,
  readFdTarget,
  readProcessStat,
} from '../../src/runtime/procfs.ts'

function createStat({ name = 'node', state = 'S', flags = 0x40_00_00, threadCount = 1 } = {}) {
  return `42 (${name}) ${state} 7 8 9 0 -1 ${flags} 1 2 3 4 5 6 7 8 20 0 ${threadCount} 0 1234 99 98\n`
}

test.each(['node', 'tmux: server', '(sd-pam)', 'a) Z 1 1 1 (b', ')', 'two\nlines', ''])(
  'the process name %j does not shift the other fields',
  (name) => {
    expect(parseProcessStat(createStat({ name }))).toEqual({
      pid: 42,
      name,
      parentPid: 7,
      processGroupId: 8,
      sessionId: 9,
      startedAt: 1234,
      isZombie: false,
      isKernelThread: false,
    })
  },
)

test.each(['Z', 'X'])('a process in state %s is a zombie once its other threads exit', (state) => {
  expect(parseProcessStat(createStat({ state, threadCount: 2 }))?.isZombie).toBe(false)
  expect(parseProcessStat(createStat({ state, threadCount: 1 }))?.isZombie).toBe(true)
})

test('a kernel thread is recognized by its flag', () => {
  expect(parseProcessStat(createStat({ flags: 0x20_80_40 }))?.isKernelThread).toBe(true)
})

test.each(['', '42 (node', '42 (node) S 7 8 9'])('the incomplete text %j is rejected', (text) => {
  expect(parseProcessStat(text)).toBeUndefined()
})

describe.runIf(process.platform === 'linux')('on Linux', () => {
  test('this process and its ancestors are found', () => {
    expect(listPids()).toContain(process.pid)
    expect(readProcessStat(process.pid)).toMatchObject({ parentPid: process.ppid })
    const grandparentPid = readProcessStat(process.ppid)?.parentPid
    expect(readAncestorPids().slice(0, 2)).toEqual([process.ppid, grandparentPid].filter(Boolean))
  })

  test('a pid that no process has is not found', () => {
    expect(readProcessStat(2 ** 30)).toBeUndefined()
  })

  test('the target of a descriptor is its path, even after the file was deleted', () => {
    const directory = realpathSync(mkdtempSync(join(tmpdir(), 'holdfast-procfs-')))
    const path = join(directory, 'a file')
    const fd = openSync(path, 'w')
    onTestFinished(() => closeSync(fd))
    expect(listOpenFds()).toContainEqual(expect.objectContaining({ fd, target: path }))
    rmSync(directory, { recursive: true })
    expect(readFdTarget(process.pid, fd)).toBe(path)
  })
})
