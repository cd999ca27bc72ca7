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
    tell: '暂停持有者，直到租约过期',
    telling: '持有者已暂停……',
    pause: '停止模拟',
    play: '运行模拟',
    step: '前进 1 秒',
    freeze: '暂停',
    wake: '恢复',
    kill: '杀进程',
    start: '重启',
    cut: '断网',
    join: '重连',
    clock: '时钟 +1 小时',
    states: {
      works: '工作中',
      waits: '等待中',
      frozen: '已暂停',
      dead: '已崩溃',
      cut: '处于网络分区',
    },
    said: {
      done: (who) => `${who} 写入了数据。`,
      told: (who) => `${who} 检测到租约丢失，在写入前停止了。`,
      refused: (who) => `${who} 发出了过期写入。数据库已见过更新的 fencing token，因此拒绝了它。`,
      late: (who) => `${who} 发出了过期写入，数据库接受了它。另一个 worker 的订单因此丢失。`,
    },
    still: '持锁期间被暂停',
    lost: '租约丢失',
    done: '写入',
    refused: '被拒绝的过期写入',
    late: '覆盖了其他 worker 订单的过期写入',
    row: (value, orders) => `${orders} 个订单，丢失 ${orders - value} 个`,
  },
}
