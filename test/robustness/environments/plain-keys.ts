/** The Redis environments of `--plain-keys`, in which a `SET NX` client shares the locks. */

import type { Deployment, Environment } from '../fault-injection/run-test.ts'
import { SERVER_CLOCK } from './server-clock.ts'

/** Sets the option `plainKeys` in every worker, and adds a plain client. */
export function withPlainKeys<P extends Deployment>(environment: Environment<P>): Environment<P> {
  return {
    ...environment,
    name: `${environment.name}+plain-keys`,
    plainKeys: '*',
    hasPlainClient: true,
    // The option rejects read locks.
    workloads: environment.workloads.filter((workload) => workload !== 'readers-writers'),
    // A plain key expires by the server's clock alone, so a step ends it an hour early or late.
    faults: environment.faults.filter(
      ({ name }) => !SERVER_CLOCK.some((step) => step.name === name),
    ),
  }
}
