/** Finds out from a server's settings whether it stands alone, or is a node of a cluster. */

import type { BackendError } from '../../errors/errors.ts'
import { isUnshardedVersion } from './batch-support.ts'
import type { SessionSetting } from './connection.ts'
import type { Query } from './table.ts'

/** It omits `GLOBAL`, because `wsrep_on` has only session scope in Percona XtraDB Cluster. */
const SHOW_TOPOLOGY_SQL = `SHOW VARIABLES WHERE Variable_name IN ('version',
  'group_replication_single_primary_mode', 'group_replication_group_name',
  'wsrep_on', 'wsrep_provider', 'wsrep_cluster_name',
  'rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled')`
const GALERA_READ_SETTING: SessionSetting = { variable: 'wsrep_sync_wait', value: '1' }
/** A single primary needs it too, because it applies a backlog after its election. */
const GROUP_READ_SETTING: SessionSetting = {
  variable: 'group_replication_consistency',
  value: "'BEFORE'",
}

export interface Topology {
  /** The name of the Galera cluster or the replication group, or `''` outside of one. */
  readonly clusterName: string
  readonly isGalera: boolean
  readonly isMultiPrimary: boolean
  /** Whether commits wait for other servers: in a cluster, or with semi-synchronous replication. */
  readonly isSynchronous: boolean
  readonly isUnsharded: boolean
  /** Makes a read wait until its node has applied the cluster's earlier writes. */
  readonly consistentReadSetting: SessionSetting | undefined
}

/** Returns `undefined` if the server hides its settings, as MySQL 5.7 does until it is upgraded. */
export async function readTopology(query: Query): Promise<Topology | undefined> {
  const rows = await query(SHOW_TOPOLOGY_SQL).catch((error: BackendError) => {
    if (error.code !== 'UNKNOWN') throw error
  })
  if (!rows) return undefined
  const settings = new Map(rows.map((row) => [row['Variable_name'], String(row['Value'])]))
  const get = (name: string): string => settings.get(name) ?? ''
  const isGalera = get('wsrep_on') === 'ON'
  const hasGaleraProvider = isGalera && get('wsrep_provider') !== 'none'
  const singlePrimaryMode = get('group_replication_single_primary_mode')
  const groupSetting = singlePrimaryMode ? GROUP_READ_SETTING : undefined
  const consistentReadSetting = isGalera ? GALERA_READ_SETTING : groupSetting
  const isSemiSync = ['master', 'source'].some(
    (role) => get(`rpl_semi_sync_${role}_enabled`) === 'ON',
  )
  return {
    clusterName: get(hasGaleraProvider ? 'wsrep_cluster_name' : 'group_replication_group_name'),
    isGalera,
    isMultiPrimary: isGalera || singlePrimaryMode === 'OFF',
    isSynchronous: isSemiSync || consistentReadSetting !== undefined,
    isUnsharded: isUnshardedVersion(get('version')),
    consistentReadSetting,
  }
}
