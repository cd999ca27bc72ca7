/** Tools for tests of code that uses locks, and for authors of backends. */
export { memoryBackend } from '../backends/memory/index.ts'
export { conformance } from './conformance.ts'
export type { BackendFixture } from './conformance/harness.ts'
export { simulatedTime } from './simulated.ts'
export type { SimulatedRuntime, SimulatedTime } from './simulated.ts'
