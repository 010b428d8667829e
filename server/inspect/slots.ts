import type { SlotJson } from "../schemas/mod.ts";
import type { InspectQuery } from "./connection.ts";

/** A slot of this node's PostgreSQL. */
export type LocalSlot = Omit<SlotJson, "member" | "member_id">;

const SLOTS = `
select slot_name as name, slot_type as type, database, slot_name ~ '^pgraft_' as managed, active, wal_status,
  restart_lsn, safe_wal_size as safe_bytes,
  greatest(0, case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
    else pg_catalog.pg_current_wal_lsn() end - restart_lsn) as retained_bytes
from pg_catalog.pg_replication_slots order by slot_name`;

/** Lists the replication slots. */
export function querySlots(query: InspectQuery): Promise<LocalSlot[]> {
  return query(SLOTS);
}
