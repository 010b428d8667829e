/**
 * The physical replication slot that holds unarchived WAL in `pg_wal`. Nothing streams from it, so the backlog advances
 * it explicitly.
 *
 * @module
 */
import { formatLsn, type Lsn } from "../../../base/mod.ts";
import { ARCHIVE_SLOT, requireLsn } from "../../../pg/instance/mod.ts";
import type { BackupMember } from "../member.ts";

/** Returns no row if the slot is missing, and a null LSN if PostgreSQL has invalidated it. */
const READ_SLOT = `
select case when wal_status <> 'lost' then restart_lsn::pg_catalog.text end as lsn
from pg_catalog.pg_replication_slots
where slot_name = $1`;
/** The second argument reserves WAL immediately, rather than when a client first connects. */
const CREATE_SLOT = "select pg_catalog.pg_create_physical_replication_slot($1, true)";
const ADVANCE_SLOT = "select pg_catalog.pg_replication_slot_advance($1, $2::pg_catalog.pg_lsn)";
const DROP_SLOT = "select pg_catalog.pg_drop_replication_slot($1)";

/** Creates the slot if it is missing or invalidated. Returns the LSN of an existing slot, or null for a new one. */
export async function ensureArchiveSlot(member: BackupMember): Promise<Lsn | null> {
  const [slot] = await member.query<{ lsn: string | null }>(READ_SLOT, ARCHIVE_SLOT);
  if (slot?.lsn) return requireLsn(slot.lsn);

  // An invalidated slot no longer retains WAL, so it is replaced.
  if (slot) await member.query(DROP_SLOT, ARCHIVE_SLOT);
  await member.query(CREATE_SLOT, ARCHIVE_SLOT);
  return null;
}

/** Releases the WAL before `lsn`. A slot that had to be created first is advanced by the next call. */
export async function advanceArchiveSlot(member: BackupMember, lsn: Lsn): Promise<void> {
  const restartLsn = await ensureArchiveSlot(member);
  if (restartLsn !== null && restartLsn < lsn) await member.query(ADVANCE_SLOT, ARCHIVE_SLOT, formatLsn(lsn));
}

/** Drops the slot if it exists. */
export async function dropArchiveSlot(member: BackupMember): Promise<void> {
  const [slot] = await member.query(READ_SLOT, ARCHIVE_SLOT);
  if (slot) await member.query(DROP_SLOT, ARCHIVE_SLOT);
}
