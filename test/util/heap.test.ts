import { expect, test } from 'vitest'
import { simulatedTime } from '../../src/testing/simulated.ts'
import { Heap, type HeapNode } from '../../src/util/heap.ts'

test('after any insertions and removals, the first node is that of a stable sort', () => {
  const runtime = simulatedTime().runtime()
  const randomBelow = (limit: number): number => Math.floor(runtime.random() * limit)
  const heap = new Heap<number>()
  const model: HeapNode<number>[] = []
  for (let step = 0; step < 5000; step += 1) {
    if (randomBelow(5) < 3) {
      model.push(heap.push(step, randomBelow(20)))
      model.sort((a, b) => a.key - b.key)
    } else {
      const [node] = model.splice(randomBelow(2) * randomBelow(model.length), 1)
      heap.remove(node)
      heap.remove(node)
    }
    expect([heap.size, heap.first?.value]).toEqual([model.length, model[0]?.value])
  }
})
