/** Adds network latency between a contestant and its server, with bench/go/delay-proxy. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { connect } from 'node:net'
import { buildGoProgram } from './go.ts'
import { median } from './statistics.ts'

const CALIBRATION_STEPS = 3
const PINGS = 500

export interface DelayProxy {
  readonly port: number
  end(): void
}

export interface Latency {
  /** The measured difference between a round trip with and without the proxy. */
  readonly addedUs: number
  startProxy(port: number): Promise<DelayProxy>
}

const calibrated = new Map<number, Promise<Latency>>()

/** Calibrates the proxy, once for each time that it adds to a round trip. Requires Go. */
export function getLatency(latencyUs: number): Promise<Latency> {
  const latency = calibrated.get(latencyUs) ?? calibrate(latencyUs)
  calibrated.set(latencyUs, latency)
  return latency
}

/** Shortens the proxy's delay by the time that forwarding itself takes on this machine. */
async function calibrate(latencyUs: number): Promise<Latency> {
  const program = buildGoProgram('delay-proxy')
  let delayUs = latencyUs
  const startProxy = (port: number): Promise<DelayProxy> => listen(program, [delayUs, port])
  const echo = await listen(program, ['echo'])
  const measure = async (): Promise<number> => {
    const proxy = await startProxy(echo.port)
    const [directUs, proxiedUs] = await measureRoundTrips([echo.port, proxy.port])
    proxy.end()
    return Math.round(proxiedUs! - directUs!)
  }
  let addedUs = await measure()
  for (let step = 0; step < CALIBRATION_STEPS; step += 1) {
    delayUs = Math.max(0, delayUs + latencyUs - addedUs)
    addedUs = await measure()
  }
  echo.end()
  return { addedUs, startProxy }
}

/** Returns the median round-trip time of each echo server, in microseconds. */
async function measureRoundTrips(ports: readonly number[]): Promise<number[]> {
  const targets = ports.map((port) => ({
    socket: connect({ host: '127.0.0.1', port, noDelay: true }),
    samples: [] as number[],
  }))
  for (let ping = 0; ping < PINGS; ping += 1)
    for (const { socket, samples } of targets) {
      const sentAt = performance.now()
      socket.write('.')
      await once(socket, 'data')
      samples.push((performance.now() - sentAt) * 1e3)
    }
  for (const { socket } of targets) socket.destroy()
  return targets.map(({ samples }) => median(samples))
}

/** The program exits when its standard input closes, so it cannot outlive this process. */
async function listen(program: string, args: readonly (string | number)[]): Promise<DelayProxy> {
  const child = spawn(program, args.map(String), { stdio: ['pipe', 'pipe', 'inherit'] })
  const [line] = (await once(child.stdout, 'data')) as [Buffer]
  return { port: Number(String(line)), end: () => child.stdin.end() }
}
