/**
 * What the replicated state records about each database node. `apply/members.ts` changes these records.
 *
 * @module
 */
import type { DataIncarnation, MemberId } from "./identifiers.ts";

/** A member's tags, set by an operator. */
export interface Tags {
  /** The member confirms commits and serves as a source of WAL, but never becomes primary. */
  readonly nofailover: boolean;
  /** The router does not balance clients to the member. */
  readonly noloadbalance: boolean;
  /** The member is never a synchronous standby. */
  readonly nosync: boolean;
  /** The member is preferred as a clone source. */
  readonly clonefrom: boolean;
  /** Among members with the same WAL, the one with the highest priority becomes primary. */
  readonly failoverPriority: number;
  /** The standby to stream from instead of the primary, as long as that standby streams; null for none. */
  readonly cascadeFrom: MemberId | null;
}

/** The default tags. */
export const NO_TAGS: Tags = {
  nofailover: false,
  noloadbalance: false,
  nosync: false,
  clonefrom: false,
  failoverPriority: 100,
  cascadeFrom: null,
};

/** The site of a node that names none. */
export const DEFAULT_SITE = "main";

/** A node's place in the cluster. Zones are near each other and fail separately. Sites are far apart. */
export interface Locality {
  readonly zone?: string | undefined;
  /** Absent for the default site. */
  readonly site?: string | undefined;
  /** Set for a read replica (R52). `permissions.ts` says what follows from that. */
  readonly isReplica?: true | undefined;
}

/** A database node: a Raft member that runs PostgreSQL, unlike a witness. */
export interface DatabaseNode extends Locality {
  readonly id: MemberId;
  /** The display name. The protocol uses only the ID. */
  readonly name?: string;
  /**
   * Set while the primary is in another site. No commit waits for the member, and it is promoted only on request (R46).
   * The reducer derives this field after every command.
   */
  readonly isRemote?: true;
  /** The address of the member's PostgreSQL. */
  readonly host: string;
  readonly port: number;
  /** The member's PostgreSQL version. */
  readonly version: string;
  readonly tags: Tags;
  /** The identity of the member's data directory; null until it has one of this cluster. */
  readonly incarnation: DataIncarnation | null;
  /**
   * Whether the member has been admitted to the commit quorum (R6). A member that joins after the bootstrap must catch
   * up first. Use `countsForQuorum()`, which also considers the tags, the site and a pending removal.
   */
  readonly counted: boolean;
  /** The first step of a removal: the member must leave the sync rules before its record is deleted (R18). */
  readonly leaving: boolean;
  /** It is leaving because it has left the Raft group. Any node that now has its ID is a new one. */
  readonly leftGroup?: true;
  /** The second step of a removal: no sync rule names the member, and the primary has removed its role and slot. */
  readonly excluded: boolean;
  /** The password verifier of the member's own role (`SCRAM-SHA-256$…`). */
  readonly verifier: string;
  /** Its agent was stopped on purpose and left PostgreSQL running (R8). */
  readonly away: boolean;
  /** The member is in maintenance: it gets no clients and never becomes primary. */
  readonly maintenance: boolean;
  /** An operator keeps its PostgreSQL stopped. Only set during maintenance. */
  readonly stopped?: true;
  /** The latest task that an operator requested; null for none. */
  readonly task: MemberTask | null;
}

/** A task that an operator requests on one member. The member's agent runs it when idle. */
export interface MemberTask {
  /** Increases across all members, so that the outcome of a replaced task can be told apart. */
  readonly number: number;
  readonly kind: TaskKind;
  /** Whether the task may stop a primary, which interrupts the service. */
  readonly inPlace: boolean;
  /** Set if a `reinit` deletes the old data directory before it clones (R4). */
  readonly discards?: true;
  /** When it was requested, in Unix milliseconds. */
  readonly atMs: number;
  /** Null until the task has finished or failed. */
  readonly outcome: TaskOutcome | null;
}

/**
 * `restart` and `reload` apply to PostgreSQL. `reinit` clones the primary again. `password` generates a new password
 * for the member's role.
 */
export type TaskKind = "restart" | "reload" | "reinit" | "password";

/** How a task ended. `done` is false if it failed. */
export interface TaskOutcome {
  readonly done: boolean;
  /** The reason for a failure; empty on success. */
  readonly why: string;
}

/** The default fields of a new member. */
export const NEW_MEMBER: Omit<DatabaseNode, "id" | "host" | "port" | "version" | "verifier"> = {
  tags: NO_TAGS,
  incarnation: null,
  counted: false,
  leaving: false,
  excluded: false,
  away: false,
  maintenance: false,
  task: null,
};
