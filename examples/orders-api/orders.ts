/** The business logic. Each change to an order runs under that order's lock. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { JobContext } from 'holdfast'
import { db, guard } from './database.ts'
import { locks } from './locks.ts'

export interface ItemKey {
  readonly orderId: string
  readonly itemId: string
}

/** Stands in for a slow call to a pricing service. */
function fetchQuote(itemIds: ReadonlySet<string>, signal: AbortSignal): Promise<number> {
  return sleep(20, 5 * itemIds.size, { signal })
}

/** Adds an item and prices the order. It is idempotent, so a client can retry after any error. */
export function addItem({ orderId, itemId }: ItemKey): Promise<{ total: number }> {
  return locks.run(`order:${orderId}`, async (lease) => {
    const items = await guard.transaction(lease, (tx) =>
      tx.selectFrom('items').select('id').where('order_id', '=', orderId).execute(),
    )
    // The lock keeps the items unchanged, and no transaction is open.
    const itemIds = new Set(items.map(({ id }) => id)).add(itemId)
    const total = await fetchQuote(itemIds, lease.signal)
    await guard.transaction(lease, async (tx) => {
      await tx
        .insertInto('items')
        .values({ order_id: orderId, id: itemId, status: 'new' })
        .onConflict((conflict) => conflict.doNothing())
        .execute()
      await tx
        .insertInto('orders')
        .values({ id: orderId, total })
        .onConflict((conflict) => conflict.column('id').doUpdateSet({ total }))
        .execute()
    })
    return { total }
  })
}

/** The queue worker's task. */
export async function reserveItem({ orderId, itemId }: ItemKey): Promise<void> {
  await locks.run(`order:${orderId}`, (lease) =>
    guard.transaction(lease, (tx) =>
      tx
        .updateTable('items')
        .set({ status: 'reserved' })
        .where((where) => where.and({ order_id: orderId, id: itemId }))
        .execute(),
    ),
  )
}

/** The leader's task: relays new items to the queue, at least once (a transactional outbox). */
export async function relayNewItems(enqueue: (item: ItemKey) => Promise<unknown>): Promise<void> {
  const items = await db
    .selectFrom('items')
    .select(['order_id as orderId', 'id as itemId'])
    .where('status', '=', 'new')
    .limit(100)
    .execute()
  for (const item of items) {
    await enqueue(item)
    await db
      .updateTable('items')
      .set({ status: 'queued' })
      .where((where) => where.and({ order_id: item.orderId, id: item.itemId, status: 'new' }))
      .execute()
  }
}

/** The scheduled job. The occurrence is its idempotency key. */
export async function writeReport({ scheduledAt }: JobContext): Promise<void> {
  const orderCount = db.selectFrom('orders').select(({ fn }) => fn.countAll<number>().as('count'))
  await db
    .insertInto('reports')
    .values({ scheduled_at: scheduledAt, order_count: orderCount })
    .onConflict((conflict) => conflict.doNothing())
    .execute()
}
