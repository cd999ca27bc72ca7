/**
 * Decides when a call may be sent. A call needs a slot in the window, and may also have to wait for
 * an earlier release or for the pacer. A free slot goes to a waiting call by its priority.
 */

import { DISTANT_PAST, type LeaseInstant, NEVER } from '../../runtime/instant.ts'
import { Heap } from '../../util/heap.ts'
import { LinkedList } from '../../util/linked-list.ts'
import type { AdaptiveWindow } from './adaptive-window.ts'
import type { PendingCall, Priority } from './call.ts'
import { Pacer } from './pacer.ts'
import { ReleaseBarrier } from './release-barrier.ts'

export class CallQueue {
  readonly #window: AdaptiveWindow
  readonly #onMaySend: () => void
  readonly #barrier = new ReleaseBarrier<PendingCall>((call) => this.#enqueue(call))
  readonly #pacer = new Pacer<PendingCall>((call) => this.#enqueue(call))
  readonly #queues: Readonly<Record<Priority, Heap<PendingCall, LeaseInstant>>> = {
    renewal: new Heap(),
    urgent: new Heap(),
    background: new Heap(),
    normal: new Heap(),
  }
  /** All calls that wait in a queue, at the barrier or at the pacer, oldest first. */
  readonly #backlog = new LinkedList<PendingCall>()
  readonly #usedSlots = { renewal: 0, urgent: 0, background: 0, normal: 0, total: 0 }
  #isBackgroundsTurn = false

  /** @param onMaySend - Called when {@link takeNext} may have a call. */
  constructor(window: AdaptiveWindow, onMaySend: () => void) {
    this.#window = window
    this.#onMaySend = onMaySend
  }

  /** The number of waiting calls. */
  get size(): number {
    return this.#backlog.size
  }

  get usedSlotCount(): number {
    return this.#usedSlots.total
  }

  get oldest(): PendingCall | undefined {
    return this.#backlog.first?.value
  }

  get mostUrgentRenewal(): PendingCall | undefined {
    return this.#queues.renewal.first?.value
  }

  /** The waiting calls, oldest first. */
  get backlog(): Iterable<PendingCall> {
    return this.#backlog
  }

  /** Gives a new call a slot, or lets it wait for {@link takeNext}. */
  add(call: PendingCall): 'has-slot' | 'queued' {
    const { isPaced, priority } = call.handler
    const isBlocked = this.#barrier.add(call)
    if (!isBlocked && !isPaced && this.canSkip(priority)) {
      this.#takeSlot(call)
      return 'has-slot'
    }
    call.backlogNode = this.#backlog.push(call)
    if (!isBlocked) this.#enqueue(call)
    return 'queued'
  }

  /** Whether a call of this priority would get a slot at once. */
  canSkip(priority: Priority): boolean {
    return this.#backlog.size === 0 && this.#hasFreeSlot(priority)
  }

  /** Gives a free slot to the waiting call whose turn it is, and returns that call. */
  takeNext(): PendingCall | undefined {
    const call = this.#backlog.size > 0 ? this.#selectNext() : undefined
    if (!call) return undefined
    this.#dequeue(call)
    this.#takeSlot(call)
    return call
  }

  freeSlot(call: PendingCall): void {
    if (!call.hasSlot) return
    call.hasSlot = false
    this.#usedSlots[call.handler.priority] -= 1
    this.#usedSlots.total -= 1
    if (this.#backlog.size > 0) this.#onMaySend()
  }

  /** Gives up everything that a call occupies or blocks. */
  settle(call: PendingCall): void {
    call.isSettled = true
    call.mayResendAt = NEVER
    if (call.backlogNode) this.#dequeue(call)
    this.freeSlot(call)
    if (call.handler.isPaced) this.#pacer.remove(call)
    if (call.command?.op === 'release') this.#barrier.handleReleaseSettled(call.command.ref.name)
  }

  #hasFreeSlot(priority: Priority): boolean {
    const hasOwnWindow = priority === 'renewal' || priority === 'urgent'
    const used = hasOwnWindow ? this.#usedSlots[priority] : this.#usedSlots.total
    return used < this.#window.size
  }

  #enqueue(call: PendingCall): void {
    if (call.handler.isPaced && !this.#pacer.admit(call)) return
    const { deadline = DISTANT_PAST } = call.handler
    call.queueNode = this.#getQueue(call).push(call, deadline)
    this.#onMaySend()
  }

  #getQueue({ handler }: PendingCall): Heap<PendingCall, LeaseInstant> {
    return this.#queues[handler.isPaced ? 'background' : handler.priority]
  }

  #selectNext(): PendingCall | undefined {
    const { renewal, urgent, background, normal } = this.#queues
    if (renewal.first && this.#hasFreeSlot('renewal')) return renewal.first.value
    if (urgent.first && this.#hasFreeSlot('urgent')) return urgent.first.value
    if (!this.#hasFreeSlot('normal')) return undefined
    const queue =
      background.first && (this.#isBackgroundsTurn || !normal.first) ? background : normal
    if (queue.first) this.#isBackgroundsTurn = queue === normal
    return queue.first?.value
  }

  #takeSlot(call: PendingCall): void {
    call.hasSlot = true
    this.#usedSlots[call.handler.priority] += 1
    this.#usedSlots.total += 1
  }

  #dequeue(call: PendingCall): void {
    this.#getQueue(call).remove(call.queueNode)
    this.#backlog.remove(call.backlogNode)
  }
}
