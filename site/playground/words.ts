/** The playground's UI strings. */
import type { Write } from './world.ts'

export interface Words {
  readonly tell: string
  readonly telling: string
  readonly pause: string
  readonly play: string
  readonly step: string
  readonly freeze: string
  readonly wake: string
  readonly kill: string
  readonly start: string
  readonly cut: string
  readonly join: string
  readonly clock: string
  readonly states: Readonly<Record<string, string>>
  readonly said: Readonly<Record<Write['outcome'], (who: string) => string>>
  readonly still: string
  readonly lost: string
  readonly done: string
  readonly refused: string
  readonly late: string
  readonly row: (value: number, orders: number) => string
}

export const WORDS: Readonly<Record<'en' | 'zh', Words>> = {
  en: {
    tell: 'Pause the holder until its lease expires',
    telling: 'The holder is paused …',
    pause: 'Stop simulation',
    play: 'Run simulation',
    step: 'Step 1 s',
    freeze: 'Pause',
    wake: 'Resume',
    kill: 'Kill',
    start: 'Restart',
    cut: 'Partition',
    join: 'Reconnect',
    clock: 'Clock +1 h',
    states: {
      works: 'is working',
      waits: 'is waiting',
      frozen: 'is paused',
      dead: 'has crashed',
      cut: 'is partitioned',
    },
    said: {
      done: (who) => `${who} wrote.`,
      told: (who) => `${who} detected the lost lease and stopped before writing.`,
      refused: (who) =>
        `${who} sent a stale write. The database rejected it, because it had seen a newer fencing token.`,
      late: (who) =>
        `${who} sent a stale write, and the database accepted it. Another worker's order is lost.`,
    },
    still: 'paused while holding the lock',
    lost: 'the lease was lost',
    done: 'a write',
    refused: 'a stale write that was rejected',
    late: "a stale write that overwrote another worker's order",
    row: (value, orders) => `${orders} orders, ${orders - value || 'none'} lost`,
  },
  zh: {
    tell: '冻结持有者，过期后再唤醒',
    telling: '持有者已冻结……',
    pause: '暂停',
    play: '继续',
    step: '前进一秒',
    freeze: '冻结',
    wake: '唤醒',
    kill: '杀死',
    start: '启动',
    cut: '断网',
    join: '联网',
    clock: '时钟 +1 小时',
    states: {
      works: '工作中',
      waits: '等待中',
      frozen: '已冻结',
      dead: '已死',
      cut: '连不上锁服务器',
    },
    said: {
      done: (who) => `${who} 写入了数据。`,
      told: (who) => `${who} 得知锁已丢失，及时停了下来。`,
      refused: (who) => `${who} 写入太迟。数据库见过更新的栅栏令牌，拒绝了这次写入。`,
      late: (who) => `${who} 写入太迟，却没有人拦住它。别人的订单丢了。`,
    },
    still: '持有期间被冻结',
    lost: '锁丢了',
    done: '写入',
    refused: '迟到的写入，被拒绝',
    late: '迟到的写入，覆盖了别人的订单',
    row: (value, orders) => `${orders} 个订单，丢了 ${orders - value} 个`,
  },
}
