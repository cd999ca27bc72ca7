/** Test utilities for code that uses locks, and for backend authors. */
export { memoryBackend } from '../backends/memory/index.ts'
export { conformance } from './conformance.ts'
export type { ConformanceOptions, ConformanceTest } from './conformance.ts'
export type { BackendFixture } from './conformance/harness.ts'
export { simulatedTime } from './simulated.ts'
export type { SimulatedRuntime, SimulatedRuntimeOptions, SimulatedTime } from './simulated.ts'
export type { Clocks, Identity, Runtime, Timer } from '../runtime/runtime.ts'
