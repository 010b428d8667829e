/**
 * The health data of one PostgreSQL server. To give the rules a new value, add a field to `ServerFacts`, and a column
 * of the same name to `serverQuery` in server_queries.ts.
 *
 * @module
 */
import { parseApplicationName } from "../../../pg/cluster/mod.ts";
import type { SlotJson } from "../schemas.ts";

export type LocalSlot = Omit<SlotJson, "member" | "member_id">;

export interface SlotFacts extends LocalSlot {
  readonly isTemporary: boolean;
  /** Null for a physical slot, and before PostgreSQL 17. */
  readonly isFailover: boolean | null;
  /** Whether it is a standby's copy of the primary's logical slot. */
  readonly isCopy: boolean;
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
  /** Null if the standby is behind and has not said for how long. */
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
  readonly mayWaitForLock: boolean;
  readonly slots: readonly SlotFacts[];
  readonly subscriptions: readonly SubscriptionFacts[];
  readonly otherCollations: readonly { readonly database: string; readonly recorded: string; readonly here: string }[];
  readonly maxSlots: number;
  readonly isSlotWalUnlimited: boolean;
  readonly maxWalBytes: number;
  readonly sharedBuffers: string;
  readonly nextXid: number;
  readonly oldestXidAge: number;
  readonly isArchiveFailing: boolean;
  /** The file that turns `default_transaction_read_only` on; null for none, and on a standby. */
  readonly readOnlyFile: string | null;
  readonly hasSsl: boolean;
  /** Whether the server's own `client_min_messages` hides warnings, and the defaults that do. */
  readonly hidesWarnings: boolean;
  readonly hiddenWarnings: readonly RoleDefault[];
  /** The names in postgresql.auto.conf. */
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
  /** 0 stands for a prepared transaction. */
  readonly holder: number | null;
  readonly holderState: string | null;
}

/** The row of `pg_stat_replication` for a member that streams from this server. */
export function senderTo(id: number, server?: ServerFacts | null): WalSenderFacts | undefined {
  return server?.senders.find((sender) => parseApplicationName(sender.application_name)?.copy.id === id);
}
