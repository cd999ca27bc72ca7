/**
 * Tracks the running child processes of this thread. A child may work under a lock after its parent
 * has died, even if it is older than the lock: many programs start a pool and then lock per job.
 * An exited child is remembered while its descendants may run, such as the job of `exec('job &')`.
 *
 * Node does not report `spawnSync`, `execSync` or the children of other threads.
 */

import type { ChildProcess } from 'node:child_process'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { nextTick } from '../../runtime/next-tick.ts'
import { realRuntime, type Timer } from '../../runtime/runtime.ts'
import {
  identifyProcess,
  identifySelf,
  type ProcessIdentity,
  selectChildrenWithLiveDescendants,
} from './processes.ts'

/** Node's diagnostics channel for new children. It publishes before the child has a pid. */
const CHILD_CREATED_CHANNEL = 'child_process'
/**
 * Pruning exited children reads all of `/proc`, so it runs once for this many exits, or after
 * `PRUNE_DELAY_MS`.
 */
const EXITS_PER_PRUNE = 16
const PRUNE_DELAY_MS = 100

/**
 * The running children and their identities. An identity is `undefined` while the child is being
 * spawned, or if the child cannot be identified.
 */
const children = new Map<ChildProcess, ProcessIdentity | undefined>()
/** The exited children that may have running descendants. */
let exitedChildren: readonly ProcessIdentity[] = []
let pruneTimer: Timer | undefined
const observers = new Set<() => void>()

/**
 * Tracks child processes until the returned function is called. The subscription exists only while
 * there is an observer.
 *
 * @param onChange called before a child is spawned, when its pid is known, after it has exited,
 * and when it is forgotten
 */
export function observeChildren(onChange: () => void): () => void {
  if (observers.size === 0) startTracking()
  observers.add(onChange)
  return () => {
    if (observers.delete(onChange) && observers.size === 0) stopTracking()
  }
}

/** Whether a child or one of its descendants may be running. */
export function hasChildren(): boolean {
  return children.size > 0 || exitedChildren.length > 0
}

/**
 * Lists the running children, and the exited ones that may have running descendants. Returns
 * `undefined` if the identity of any child is unknown.
 */
export function listChildren(): ProcessIdentity[] | undefined {
  const ids = [...exitedChildren, ...children.values()]
  return ids.every((id) => id !== undefined) ? ids : undefined
}

function startTracking(): void {
  subscribe(CHILD_CREATED_CHANNEL, handleChildCreated)
  for (const child of findPreexistingChildren()) track(child)
}

function stopTracking(): void {
  unsubscribe(CHILD_CREATED_CHANNEL, handleChildCreated)
  for (const child of children.keys()) child.off('exit', handleExit)
  children.clear()
  exitedChildren = []
  cancelPrune()
}

/**
 * Finds the children that were spawned before tracking started, except `unref()`ed ones. The public
 * `getActiveResourcesInfo()` only tells whether any exist. If some do, the deprecated
 * `_getActiveHandles()` (DEP0161) is called to list them.
 */
function findPreexistingChildren(): ChildProcess[] {
  if (!process.getActiveResourcesInfo?.().includes('ProcessWrap')) return []
  const { ChildProcess } = process.getBuiltinModule('node:child_process')
  const handles = (process as { _getActiveHandles?(): unknown[] })._getActiveHandles?.() ?? []
  return handles.filter((handle) => handle instanceof ChildProcess)
}

function handleChildCreated(message: unknown): void {
  const { process: child } = message as { readonly process: ChildProcess }
  children.set(child, undefined)
  notify()
  nextTick(() => {
    if (!children.has(child)) return
    track(child)
    notify()
  })
}

/**
 * Records a running child's identity, and listens for its exit. Node reaps a child and sets its
 * exit code in one step, so the pid of a child without an exit status cannot have been reused.
 */
function track(child: ChildProcess): void {
  const { pid, exitCode, signalCode } = child
  // A child without a pid has failed to spawn: a missing command, or an invalid argument.
  if (pid === undefined || exitCode !== null || signalCode !== null) {
    children.delete(child)
    return
  }
  children.set(child, identifyProcess(pid))
  child.on('exit', handleExit)
}

function handleExit(this: ChildProcess): void {
  const id = children.get(this)
  children.delete(this)
  // Remember the exited child until its descendants have exited too. Skip this on systems where
  // pids cannot prove an exit, such as Windows, because the child would stay in the list forever.
  if (id && identifySelf()) {
    exitedChildren = [...exitedChildren, id]
    if (exitedChildren.length % EXITS_PER_PRUNE === 0) return pruneExitedChildren()
    pruneTimer ??= realRuntime.after(PRUNE_DELAY_MS, pruneExitedChildren)
  }
  notify()
}

/** Forgets the exited children that have no descendants. */
function pruneExitedChildren(): void {
  cancelPrune()
  const self = identifySelf()
  if (self) exitedChildren = selectChildrenWithLiveDescendants(self.owner, exitedChildren)
  notify()
}

function cancelPrune(): void {
  pruneTimer?.cancel()
  pruneTimer = undefined
}

function notify(): void {
  for (const onChange of observers) onChange()
}
