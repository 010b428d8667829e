/**
 * Maintains the physical replication slots with which a server retains WAL for the other members.
 *
 * @module
 */
import { formatLsn, type Lsn, sendSignal } from "../../../base/mod.ts";
import { InstanceError } from "../host/errors.ts";
import { holdsWithin } from "../host/polling.ts";
import type { Connections } from "./connection.ts";

const TIMEOUT_MS = 5_000;
/** The prefix of pgraft's slots. Other slots are never dropped. */
export const SLOT_PREFIX = "pgraft_";
/** The slot that retains WAL until it is archived. The archiver manages it. */
export const ARCHIVE_SLOT = "pgraft_archive";

/**
 * $1 is a JSON object that maps slot names (`key`) to LSNs (`value`). Moving a slot backwards is an error, hence the
 * outer condition. `offset 0` keeps the planner from merging the subquery into the outer query.
 */
const ADVANCE_SLOTS = `
  select pg_catalog.pg_replication_slot_advance(slot_name, lsn)
    from (select slot_name, restart_lsn, least(value::pg_catalog.pg_lsn, redo_lsn) as lsn
            from pg_catalog.pg_replication_slots,
                 pg_catalog.pg_control_checkpoint(),
                 pg_catalog.json_each_text($1::pg_catalog.text::pg_catalog.json)
           where slot_name = key and slot_type = 'physical' and not active and wal_status <> 'lost'
          offset 0) as slots
   where restart_lsn < lsn`;

interface Slot {
  readonly name: string;
  /** Its walsender; null while nobody uses it. */
  readonly pid: number | null;
  /** Whether the slot keeps no WAL, or is temporary or logical. */
  readonly isUnusable: boolean;
}

/** Creates, advances and drops the slots of a running server. */
export class ReplicationSlots {
  constructor(private readonly connections: Connections) {}

  /**
   * Creates missing slots, and recreates those that are invalidated or whose name a temporary or logical slot has taken
   * over. A new slot keeps WAL from the last checkpoint on. Drops pgraft's unwanted slots and terminates their
   * walsenders.
   */
  async setSlots(wanted: readonly string[]): Promise<void> {
    const existing = new Set<string>();
    for (const { name, isUnusable } of await this.#listSlots(wanted)) {
      const isOurs = name.startsWith(SLOT_PREFIX) && name !== ARCHIVE_SLOT;
      if (isOurs && (isUnusable || !wanted.includes(name))) await this.dropSlot(name);
      else existing.add(name);
    }

    for (const name of wanted) {
      if (!existing.has(name)) await this.#run("select pg_catalog.pg_create_physical_replication_slot($1, true)", name);
    }
  }

  /**
   * Advances inactive slots to their members' positions, which releases WAL. No slot moves past this server's last
   * checkpoint, because a member that is later rewound to this server needs the WAL from there.
   */
  async advanceSlots(positions: ReadonlyMap<string, Lsn>): Promise<void> {
    const lsns = [...positions].map(([name, lsn]) => [name, formatLsn(lsn)]);
    await this.#run(
      ADVANCE_SLOTS,
      JSON.stringify(Object.fromEntries(lsns)),
    );
  }

  /** Drops a slot and terminates its reader. It retries, because a standby may reconnect before the slot is dropped. */
  async dropSlot(name: string): Promise<void> {
    const isDropped = await holdsWithin(TIMEOUT_MS, async () => {
      const slot = (await this.#listSlots([name])).find((candidate) => candidate.name === name);
      if (!slot) return true;
      if (slot.pid !== null) {
        sendSignal(slot.pid, "SIGTERM");
        return false;
      }

      await this.#run(
        `select pg_catalog.pg_drop_replication_slot(slot_name)
           from pg_catalog.pg_replication_slots
          where slot_name = $1 and not active`,
        name,
      );
      // The statement skips a slot that has become active again, so the next poll verifies the result.
      return false;
    });
    if (isDropped) return;
    throw new InstanceError(
      "timeout",
      `Could not drop replication slot ${name} within ${TIMEOUT_MS} ms: the slot is still active`,
    );
  }

  /** Lists the persistent physical slots, and any slot with one of the names. */
  #listSlots(names: readonly string[]): Promise<Slot[]> {
    return this.#run(
      `select slot_name as name, active_pid as pid,
         slot_type <> 'physical' or temporary or coalesce(wal_status, 'lost') = 'lost' as "isUnusable"
       from pg_catalog.pg_replication_slots
      where (slot_type = 'physical' and not temporary) or slot_name = any (pg_catalog.string_to_array($1, ','))`,
      names.join(","),
    );
  }

  #run<T>(text: string, ...params: string[]): Promise<T[]> {
    return this.connections.run("work", text, params, TIMEOUT_MS);
  }
}
