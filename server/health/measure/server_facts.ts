/**
 * The health data of one PostgreSQL server. To give the rules a new value, add a field to `ServerFacts`, and a column
 * of the same name to `serverQuery` in server_queries.ts.
 *
 * @module
 */
import { parseApplicationName } from "../../../pg/cluster/mod.ts";
import type { SlotJson } from "../schemas.ts";

/** A replication slot of this server, with the fields that the API shows. */
export type LocalSlot = Omit<SlotJson, "member" | "member_id">;

/** A replication slot, with the additional fields that the health rules need. */
export interface SlotFacts extends LocalSlot {
  readonly isTemporary: boolean;
  /** The slot's `failover` option. Null for a physical slot, and before PostgreSQL 17. */
  readonly isFailover: boolean | null;
  /** Whether it is a standby's copy of the primary's logical slot. */
  readonly isCopy: boolean;
  /** Whether the slot is permanent and has no `invalidation_reason`. */
  readonly isUsable: boolean;
}

/** A row of `pg_stat_replication`. */
interface WalSenderFacts {
  readonly usename: string | null;
  readonly application_name: string;
  readonly client_addr: string | null;
  readonly state: string;
  readonly sync_state: string;
  readonly sync_priority: number;
  /** `replay_lag`. If PostgreSQL has no value, it is 0 for a standby that has caught up, and null otherwise. */
  readonly replayLagMs: number | null;
  readonly flushLagMs: number | null;
}

/** A primary's subscription that is enabled, or that an error has disabled. */
export interface SubscriptionFacts {
  readonly id: number;
  readonly name: string;
  readonly database: string;
  /** Whether its worker runs, and has heard from the publisher. */
  readonly isReceiving: boolean;
  /** The errors of its workers so far. Not every version counts a failure to connect. */
  readonly errors: number;
}

/** The row of `serverQuery`. */
export interface ServerFacts {
  readonly startedAtMs: number;
  /** As in `server_version_num`. */
  readonly version: number;
  /** The time of the last commit that was replayed. */
  readonly replayedAtMs: number | null;
  readonly isReplayPaused: boolean;
  readonly senders: readonly WalSenderFacts[];
  /** The clients' sessions. `connections` also counts pgraft's own. */
  readonly sessions: number;
  readonly connections: number;
  /** The connections that ordinary roles may have. */
  readonly connectionLimit: number;
  readonly maxConnections: number;
  /** A cheap hint that a session has waited long for a lock. `queryLocks` gives the exact answer. */
  readonly mayWaitForLock: boolean;
  readonly slots: readonly SlotFacts[];
  readonly subscriptions: readonly SubscriptionFacts[];
  /** The databases whose recorded collation version differs from that of this machine's library (`here`). */
  readonly otherCollations: readonly { readonly database: string; readonly recorded: string; readonly here: string }[];
  readonly maxSlots: number;
  readonly isSlotWalUnlimited: boolean;
  /** `max_wal_size`. */
  readonly maxWalBytes: number;
  readonly sharedBuffers: string;
  readonly nextXid: number;
  /** The highest `age(datfrozenxid)` of any database. */
  readonly oldestXidAge: number;
  readonly isArchiveFailing: boolean;
  /** The file that turns `default_transaction_read_only` on; null for none, and on a standby. */
  readonly readOnlyFile: string | null;
  readonly hasSsl: boolean;
  /** Whether the server-wide `client_min_messages` hides warnings from clients. */
  readonly hidesWarnings: boolean;
  /** The roles and databases whose default `client_min_messages` hides warnings. */
  readonly hiddenWarnings: readonly RoleDefault[];
  /** The parameters that `ALTER SYSTEM` has set in postgresql.auto.conf. */
  readonly altered: readonly string[];
  /** The parameters that pgraft has commented out in that file. */
  readonly disabled: readonly string[];
}

/** The scope of a default from `ALTER ROLE` or `ALTER DATABASE`. Null means all. */
export interface RoleDefault {
  readonly role: string | null;
  readonly database: string | null;
}

/** The sessions that wait for locks, and who blocks the one that has waited longest. */
export interface LockWaits {
  readonly sessions: number;
  readonly longestMs: number;
  readonly database: string | null;
  /** The PID of the blocking session; 0 for a prepared transaction, and null if none was found. */
  readonly holder: number | null;
  readonly holderState: string | null;
}

/** The row of `pg_stat_replication` for a member that streams from this server. */
export function senderTo(id: number, server?: ServerFacts | null): WalSenderFacts | undefined {
  return server?.senders.find((sender) => parseApplicationName(sender.application_name)?.copy.id === id);
}
