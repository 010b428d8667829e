import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { Leadership } from "../../raft/mod.ts";
import type { RaftTimingSettings } from "../state/mod.ts";

/** A member of the Raft group. */
export interface ObservedMember {
  readonly id: number;
  readonly role: string;
  readonly address: string;
}

/** The reported state of a member's PostgreSQL. */
export interface ObservedPostgres {
  readonly role: string;
  readonly state: string;
  /** A description of the current problem, or null. */
  readonly trouble: string | null;
}

/** One node's view of all state whose changes are events. */
export interface ObservedState {
  readonly stage: string;
  readonly waitingFor: string | null;
  /** Null while Raft is not running. */
  readonly raft: Leadership | null;
  readonly members: readonly ObservedMember[];
  readonly cluster: ClusterState;
  readonly settings: RaftTimingSettings;
  readonly isDiskFull: boolean;
  /** By member id. */
  readonly postgres: ReadonlyMap<number, ObservedPostgres>;
}
