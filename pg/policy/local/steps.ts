/**
 * The actions that a plan can request. They are plain values, which `pg/agent/executor.ts` executes.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type {
  CatchUp,
  ClusterCommand,
  Epoch,
  MemberId,
  MemberTask,
  Programs,
  SyncRule,
  Timeline,
} from "../../cluster/mod.ts";
import type { NodeCondition, Wait } from "../report/node_condition.ts";
import type { PrimaryServer, ServerView, StandbyServer } from "./server_view.ts";

/** The WAL that a data directory has beyond the cluster's history. */
export interface DivergedWal {
  /** Where the two histories fork. */
  readonly sinceLsn: Lsn;
  /** Whether clients may have been told that commits in this WAL succeeded, as after a forced failover. */
  readonly mayBeAcknowledged: boolean;
}

/** Work of a major upgrade. It runs in the background, and proposes its result itself. */
export type UpgradeWork = "prepare" | "upgrade" | "link" | "analyze" | "discard" | "drop_former";

/** A long operation that runs in the background of the agent's loop. */
export interface Job {
  readonly kind: "initialize" | "adopt" | "clone" | "rewind" | "upgrade";
  /** The epoch in which the job started. */
  readonly epoch: Epoch;
}

/**
 * The next action of an agent on its PostgreSQL. Every step can be repeated, and the agent may crash during any of
 * them: the next step is always planned from the observed state.
 */
export type AgentStep = WaitStep | RecordStep | DataStep | ServerStep | StandbyStep | PrimaryStep | {
  readonly kind: UpkeepKind;
};

/** The steps that change nothing, and say what the node waits for. */
type WaitStep =
  /** Does nothing. `why` says what the node waits for, and is null if it is healthy. */
  | { readonly kind: "idle"; readonly why: NodeCondition | null }
  /** Waits until no sync rule names the data directory that will be discarded (R4). */
  | { readonly kind: "await_leave" }
  /** Keeps a data directory that has WAL which its primary had lost, until an operator decides (R38). */
  | { readonly kind: "keep"; readonly why: NodeCondition }
  /** Waits until the primary reports the checkpoint that a rewind needs (T17). */
  | { readonly kind: "await_checkpoint"; readonly source: MemberId };

/** The steps that record a fact on disk or in the Raft log. */
type RecordStep =
  /** Writes the pledge with fsync (R12). */
  | { readonly kind: "pledge"; readonly epoch: Epoch }
  /** Saves the epoch that the local data belongs to. */
  | { readonly kind: "own"; readonly epoch: Epoch }
  /** Proposes a command to the Raft log. */
  | { readonly kind: "propose"; readonly command: ClusterCommand };

/** The steps that create, upgrade or replace the data directory. */
type DataStep =
  /** Runs initdb and creates the replication role, as a job. */
  | { readonly kind: "initialize"; readonly attempt: number }
  /** Adopts the existing database, as a job. */
  | { readonly kind: "adopt"; readonly attempt: number }
  /** Proposes the new database as the cluster's. */
  | { readonly kind: "announce_bootstrap"; readonly attempt: number }
  /** Renames a data directory that does not belong to the cluster. */
  | { readonly kind: "move_aside"; readonly why: string }
  /** Begins work of a major upgrade (R44). */
  | { readonly kind: "upgrade_work"; readonly work: UpgradeWork }
  /** Puts the new version's directory in the place of the old one. */
  | { readonly kind: "swap"; readonly epoch: Epoch }
  /** Switches to the binaries of another major version. */
  | { readonly kind: "use_programs"; readonly programs: Programs }
  /** Rewinds a diverged data directory to the primary's history, as a job (R29). */
  | { readonly kind: "rewind"; readonly epoch: Epoch; readonly source: MemberId; readonly lost: DivergedWal }
  /** Clones a new data directory, as a job (R4). */
  | {
    readonly kind: "clone";
    readonly epoch: Epoch;
    readonly source: MemberId;
    /** Where the old data directory diverged, so that the discarded WAL can be counted; null if it has not. */
    readonly lost: DivergedWal | null;
    /** Set if the old data directory is deleted first. */
    readonly discards?: true;
  }
  /** Deletes the data that a clone has replaced, now that the clone streams (R29). */
  | { readonly kind: "drop_old_data"; readonly upstream: MemberId };

/** The steps that start, stop or configure a server in either role. */
type ServerStep =
  /** Starts PostgreSQL as a closed standby without an upstream. */
  | { readonly kind: "start" }
  /** Records a successful start. A rewound data directory is then consistent. */
  | { readonly kind: "note_started"; readonly server: StandbyServer | PrimaryServer }
  /** Closes PostgreSQL to clients and stops all its processes (R12, R22, R23, R26). */
  | { readonly kind: "stop"; readonly mode: "fast" | "immediate"; readonly why: string }
  /** Admits only pgraft and replication connections, and terminates all other sessions (R22). */
  | { readonly kind: "close"; readonly why?: string }
  /** Starts accepting client connections. */
  | { readonly kind: "open" }
  /** Applies a sync rule; null sets a placeholder that matches no standby, so that commits wait. */
  | { readonly kind: "set_rule"; readonly rule: SyncRule | null }
  /** Creates and drops the members' physical slots, so that exactly these exist. */
  | { readonly kind: "set_slots"; readonly wanted: readonly string[] }
  /** Enables the members' replication roles and terminates the sessions of all other replication roles. */
  | {
    readonly kind: "set_logins";
    /** Maps each role to its password verifier. */
    readonly members: ReadonlyMap<string, string>;
  }
  /** Moves the slots of members that stream elsewhere, and fits the limit of all slots to the disk (R41). */
  | { readonly kind: "retain_wal"; readonly epoch: Epoch }
  /** Starts an operator's task, or reports its outcome. */
  | { readonly kind: "run_task"; readonly task: MemberTask };

/** The steps that control how a standby receives and replays WAL. */
type StandbyStep =
  /**
   * Clears `primary_conninfo` and `restore_command`, and waits until the walreceiver is gone. The write that records
   * this may also hold the pledge (R12).
   */
  | { readonly kind: "cut_upstream"; readonly pledge?: Epoch }
  /** Saves the epoch and streams from a member. */
  | { readonly kind: "follow"; readonly epoch: Epoch; readonly upstream: MemberId }
  /**
   * Streams the WAL that a rewound data directory needs to become consistent, under a name that no sync rule counts
   * (R29).
   */
  | { readonly kind: "recover_from"; readonly epoch: Epoch; readonly upstream: MemberId }
  /** Copies the next WAL that a sealed member has beyond this data directory, within the attempt for `epoch` (R16). */
  | { readonly kind: "catch_up"; readonly epoch: Epoch; readonly catchUp: CatchUp; readonly fromLsn: Lsn }
  /** Copies WAL that the upstream no longer has from the archive into `pg_wal` (R41). */
  | {
    readonly kind: "fetch_wal";
    readonly epoch: Epoch;
    readonly fromLsn: Lsn;
    /** From here on the upstream can stream. */
    readonly toLsn: Lsn;
  }
  /** Terminates the sessions that block replay (R13, R40). */
  | { readonly kind: "unblock_replay" }
  /** Stops a standby that would never stream, once in an epoch. */
  | { readonly kind: "stop_stuck"; readonly epoch: Epoch; readonly why: string };

/** The steps that only the epoch's primary takes. */
type PrimaryStep =
  /** Starts PostgreSQL without recovery, closed and under the first sync rule of its new epoch (R42). */
  | { readonly kind: "start_primary"; readonly rule: SyncRule }
  /** Promotes to a timeline of that number (R17, R19). */
  | { readonly kind: "promote"; readonly timeline: Timeline }
  /** Commits the fork point of the new timeline. */
  | { readonly kind: "announce_promotion"; readonly epoch: Epoch; readonly timeline: Timeline }
  /**
   * Makes a commit that k standbys of the rule must flush. With `seeWaiting`, a commit must first be seen waiting
   * (R20).
   */
  | { readonly kind: "barrier"; readonly rule: SyncRule; readonly seeWaiting: boolean }
  /** Lets pgraft's OS user log in as any role, on a primary that can't open (R22). */
  | { readonly kind: "admit_repair" }
  /** Commits that the barrier has passed, and then accepts client connections (R20). */
  | { readonly kind: "announce_opening"; readonly epoch: Epoch; readonly rule: number }
  /** Retires the sync rules before this one (R18). */
  | { readonly kind: "retire_rules"; readonly epoch: Epoch; readonly rule: SyncRule }
  /** Starts the checkpoint that shortens the shutdown of a switchover (R32). */
  | { readonly kind: "checkpoint"; readonly switchover: number };

/** The steps that need no arguments, and do nothing if there is nothing to do. */
type UpkeepKind =
  /** Cancels the running clone or rewind. */
  | "abort_job"
  /** Cancels background work that the upgrade no longer needs. */
  | "abort_upgrade_work"
  /** Runs the checkpoint that pg_rewind needs after a promotion (T17). */
  | "checkpoint_timeline"
  /** Kills the processes that have outlived their postmaster (R23). */
  | "end_orphans"
  /** Reverts outside changes to the settings that pgraft manages (R27). */
  | "undo_drift"
  /** Keeps logical slots ready for a failover (R35). */
  | "tend_logical_slots"
  /** Ends a manual pause of WAL replay. */
  | "resume_replay"
  /** Wakes the startup process, so that it connects to the new primary at once. */
  | "hurry_stream"
  /** Terminates a stalled walreceiver, so that PostgreSQL reconnects. */
  | "reconnect_stream"
  /** Starts the process that stops a primary whose agent has died (R8). */
  | "hold_guard"
  /** Ends the process that `hold_guard` started. */
  | "release_guard"
  /** Writes a changed replication password to the server's files. */
  | "renew_login"
  /** Applies changes to the configured PostgreSQL parameters. */
  | "apply_parameters"
  /** Applies changes to the configured pg_hba.conf rules. */
  | "apply_hba"
  /** Ensures that the next start, by anyone, is that of a closed standby (R25). */
  | "keep_closed"
  /** Reloads the configuration if a reload is pending. */
  | "reload_if_asked"
  | "rotate_log";

/** Whether the step only waits for the next observation. */
export function isWaiting({ kind }: AgentStep): boolean {
  return kind === "idle" || kind === "await_leave" || kind === "await_checkpoint" || kind === "keep";
}

/** The step of one kind. */
export type StepOf<Kind> = Extract<AgentStep, { kind: Kind }>;

/** The step of a primary that serves clients, or of a standby that streams. */
export const HEALTHY_IDLE: AgentStep = { kind: "idle", why: null };

/** The step of a member that must wait, with the reason. */
export function idle(why: Wait | NodeCondition): AgentStep {
  return { kind: "idle", why: typeof why === "string" ? { kind: why } : why };
}

/** The step of a member that waits for its own job. */
export function awaitJob(job: Job["kind"]): AgentStep {
  return idle({ kind: "job", job });
}

/** The step that stops a hung server or orphaned processes, with the reason. */
export function stopBrokenServer(server: Extract<ServerView, { kind: "hung" | "leftovers" }>): AgentStep {
  const why = server.kind === "hung" ? server.detail : "The postmaster exited and left orphaned processes";
  return { kind: "stop", mode: "immediate", why };
}
