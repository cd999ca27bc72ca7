/** A process of the goodput benchmark. It hosts replicas, each of which has its own client. */

import { type Group, GROUPS } from '../lib/contestants/groups.ts'
import { serveJobs } from '../lib/processes.ts'
import type { Contestant, Location, Open } from '../peers/shared/speed.ts'
import { type Offer, offerCalls } from './workload.ts'

export interface ReplicasSetup {
  readonly group: Group
  /** A contestant of the group. */
  readonly library: string
  readonly location: Location
  readonly count: number
}

let clients: Contestant[] = []

serveJobs(
  {
    async connect({ group, library, location, count }: ReplicasSetup) {
      const libraries: Readonly<Record<string, Open>> = GROUPS[group]
      const open = async (): Promise<Contestant> => libraries[library]!(location)
      clients = await Promise.all(Array.from({ length: count }, open))
    },
    /** Takes one offer for each replica. */
    offer: (offers: readonly Offer[]) =>
      Promise.all(offers.map((offer, index) => offerCalls(clients[index]!, offer))),
    async disconnect() {
      await Promise.all(clients.map(async (client) => client.close()))
    },
  },
  () => {},
)
