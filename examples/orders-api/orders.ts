/** The business logic. Each change to an order runs under that order's lock. */
import type { JobContext } from 'holdfast'
import { db, fencedTransaction } from './database.ts'
import { locks } from './locks.ts'

export interface ItemKey {
  readonly orderId: string
  readonly itemId: string
}

/** Adds an item to an order. It is idempotent, so a client can retry after any error. */
export function addItem({ orderId, itemId }: ItemKey): Promise<{ itemCount: number }> {
  return locks.run(`order:${orderId}`, (lease) =>
    fencedTransaction(lease, async (tx) => {
      const order = await tx
        .selectFrom('orders')
        .select('item_count')
        .where('id', '=', orderId)
        .executeTakeFirst()
      const inserted = await tx
        .insertInto('items')
        .values({ order_id: orderId, id: itemId, status: 'new' })
        .onConflict((conflict) => conflict.doNothing())
        .returning('id')
        .execute()
      // A read-modify-write: without the lock, concurrent requests would lose updates.
      const itemCount = (order?.item_count ?? 0) + inserted.length
      await tx
        .insertInto('orders')
        .values({ id: orderId, item_count: itemCount })
        .onConflict((conflict) => conflict.column('id').doUpdateSet({ item_count: itemCount }))
        .execute()
      return { itemCount }
    }),
  )
}

/** The queue worker's task. */
export async function reserveItem({ orderId, itemId }: ItemKey): Promise<void> {
  await locks.run(`order:${orderId}`, (lease) =>
    fencedTransaction(lease, (tx) =>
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
