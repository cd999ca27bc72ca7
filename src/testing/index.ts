/**
 * Test utilities. {@link memoryBackend} and {@link simulatedTime} test code that uses locks without
 * a server or real delays, and {@link conformance} tests a custom store.
 *
 * @module holdfast/testing
 */
export { memoryBackend } from '../backends/memory/index.ts'
export type { Backend } from '../contract.ts'
export { conformance } from './conformance.ts'
export type { ConformanceOptions, ConformanceTest } from './conformance.ts'
export type { BackendFixture } from './conformance/harness.ts'
export { simulatedTime } from './simulated.ts'
export type { SimulatedRuntime, SimulatedRuntimeOptions, SimulatedTime } from './simulated.ts'
export type { Clocks, Identity, Runtime, Timer } from '../runtime/runtime.ts'
