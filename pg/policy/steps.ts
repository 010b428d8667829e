import type {
  ClusterCommand,
  Epoch,
  Lsn,
  MemberId,
  SyncRule,
  Timeline,
} from "../cluster/mod.ts";

/** The WAL that a copy has beyond the cluster's history. */
export interface DivergedWal {
  readonly sinceLsn: Lsn;
  readonly mayBeAcknowledged: boolean;
}

/**
 * The next action of an agent on its PostgreSQL. Every step can be repeated, and the agent may crash during any of
 * them: the next step is always planned from the observed state.
 */
export type AgentStep =
  | { readonly kind: "idle"; readonly isHealthy: true }
  | { readonly kind: "idle"; readonly isHealthy: false; readonly why: string }
  /** Waits until no sync rule names the copy that will be discarded (R4). */
  | { readonly kind: "await_leave" }
  /** Keeps a copy that has WAL which its primary had lost, until an operator decides (R38). */
  | { readonly kind: "keep"; readonly why: string }
  /** Waits until the primary reports the checkpoint that a rewind needs (T17). */
  | { readonly kind: "await_checkpoint"; readonly source: MemberId }
  /** Writes the pledge with fsync (R12). */
  | { readonly kind: "pledge"; readonly epoch: Epoch }
  /** Runs initdb and creates the replication role, as a job. */
  | { readonly kind: "initialize"; readonly attempt: number }
  /** Adopts the existing database, as a job. */
  | { readonly kind: "adopt"; readonly attempt: number }
  /** Proposes a command to the Raft log. */
  | { readonly kind: "propose"; readonly command: ClusterCommand }
  /** Proposes the new database as the cluster's. */
  | { readonly kind: "announce_founding"; readonly attempt: number }
  /** Renames a data directory that does not belong to the cluster. */
  | { readonly kind: "move_aside"; readonly why: string }
  /** Closes PostgreSQL to clients and stops all its processes (R12, R22, R23, R26). */
  | {
    readonly kind: "stop";
    readonly mode: "fast" | "immediate";
    readonly why: string;
  }
  /** Starts PostgreSQL as a closed standby without an upstream. */
  | { readonly kind: "start" }
  /** Starts PostgreSQL without recovery, closed and under the first sync rule of its new epoch (R42). */
  | { readonly kind: "start_primary"; readonly rule: SyncRule }
  /**
   * Clears `primary_conninfo` and `restore_command`, and waits until the walreceiver is gone. The write that records
   * this may also hold the pledge (R12).
   */
  | { readonly kind: "cut_upstream"; readonly pledge?: Epoch }
  /** Saves the epoch and streams from a member. */
  | {
    readonly kind: "follow";
    readonly epoch: Epoch;
    readonly upstream: MemberId;
  }
  /** Streams the WAL that a rewound copy needs to become consistent, under a name that no sync rule counts (R29). */
  | {
    readonly kind: "recover_from";
    readonly epoch: Epoch;
    readonly upstream: MemberId;
  }
  /** Streams from a sealed member up to a position, within an attempt (R16). */
  | {
    readonly kind: "catch_up";
    /** The epoch of the attempt. */
    readonly epoch: Epoch;
    readonly source: MemberId;
    /** The epoch of the streamed WAL. It is saved with the upstream before PostgreSQL is configured. */
    readonly follows: Epoch;
  }
  /** Admits only pgraft and replication connections, and terminates all other sessions (R22). */
  | { readonly kind: "close" }
  | { readonly kind: "open" }
  /** Applies a sync rule; null for the placeholder. */
  | { readonly kind: "set_rule"; readonly rule: SyncRule | null }
  | { readonly kind: "set_slots"; readonly wanted: readonly string[] }
  /** Enables the members' replication roles and terminates the sessions of all other replication roles. */
  | {
    readonly kind: "set_logins";
    /** Maps each role to its password verifier. */
    readonly members: ReadonlyMap<string, string>;
  }
  /** Resumes a paused replay, and terminates the sessions that block it (R13, R40). */
  | { readonly kind: "unblock_replay" }
  /** Copies WAL that the upstream no longer has from the archive into `pg_wal` (R41). */
  | {
    readonly kind: "fetch_wal";
    readonly epoch: Epoch;
    readonly fromLsn: Lsn;
    /** From here on the upstream can stream. */
    readonly toLsn: Lsn;
  }
  /** Saves the epoch that the local data belongs to. */
  | { readonly kind: "own"; readonly epoch: Epoch }
  /** Promotes to a timeline of that number (R17, R19). */
  | { readonly kind: "promote"; readonly timeline: Timeline }
  /** Commits the fork point of the new timeline. */
  | {
    readonly kind: "announce_promotion";
    readonly epoch: Epoch;
    readonly timeline: Timeline;
  }
  /**
   * Makes a commit that k standbys of the rule must flush. With `seeWaiting`, a commit must first be seen waiting
   * (R20).
   */
  | {
    readonly kind: "barrier";
    readonly rule: SyncRule;
    readonly seeWaiting: boolean;
  }
  | {
    readonly kind: "announce_opening";
    readonly epoch: Epoch;
    readonly rule: number;
  }
  /** Retires the sync rules before this one (R18). */
  | {
    readonly kind: "retire_rules";
    readonly epoch: Epoch;
    readonly rule: SyncRule;
  }
  | { readonly kind: "checkpoint"; readonly handover: number }
  /** Rewinds a diverged copy to the primary's history, as a job (R29). */
  | {
    readonly kind: "rewind";
    readonly epoch: Epoch;
    readonly source: MemberId;
    readonly lost: DivergedWal;
  }
  /** Clones a new copy, as a job (R4). */
  | {
    readonly kind: "clone";
    readonly epoch: Epoch;
    readonly source: MemberId;
    /** Where the old copy diverged, so that the discarded WAL can be counted; null if it has not. */
    readonly lost: DivergedWal | null;
  };

/** Steps that leave the last observation valid, except for changes that the agent itself tracks. */
export const KEEPS_VIEW: readonly AgentStep["kind"][] = [
  "pledge",
  "own",
  "set_rule",
  "set_slots",
  "close",
];

/** Whether the step writes the pledge, which needs no fresh observation. */
export function isPledging(step: AgentStep): boolean {
  return step.kind === "pledge" ||
    step.kind === "cut_upstream" && step.pledge !== undefined;
}

/** Whether the step only waits for the next observation. */
export function isWaiting({ kind }: AgentStep): boolean {
  return kind === "idle" || kind === "await_leave" ||
    kind === "await_checkpoint" || kind === "keep";
}
