/**
 * Where a node is between its start and its removal. members/membership.ts drives the transitions, and features read
 * the result through `LocalNode`.
 *
 * @module
 */

/** The stage of a node's life cycle. A node begins in one of the first two, and only moves down this list. */
export type NodeStage =
  /**
   * The Raft log is empty. The node agrees on a new cluster with the other initial members, or finds an existing one.
   */
  | "bootstrapping"
  /** The node is loading an existing Raft log. */
  | "starting"
  /** The node is asking an existing cluster to add it. */
  | "joining"
  /** The node is a member. */
  | "running"
  /** The cluster has removed the node. It still reports its status, but takes no part in Raft. */
  | "removed";

interface LifecycleState {
  readonly stage: NodeStage;
  /** Why the node is not running, for its status and for refused requests. */
  readonly waitingFor: string | null;
  /** Identifies the data directory; 0 until the Raft log is open. */
  readonly incarnation: number;
  /** Independent of the stage: Raft starts before a node joins, and can fail at any time. */
  readonly isRaftRunning: boolean;
}

/** Records the transitions of one node. */
export class Lifecycle {
  #state: LifecycleState = { stage: "starting", waitingFor: null, incarnation: 0, isRaftRunning: false };

  get state(): LifecycleState {
    return this.#state;
  }

  /** Moves to a stage, and replaces the previous stage's reason for waiting. */
  enter(stage: NodeStage, waitingFor: string | null = null): void {
    this.#state = { ...this.#state, stage, waitingFor };
  }

  /** Reports progress within the current stage. */
  setWaitingFor(waitingFor: string | null): void {
    this.#state = { ...this.#state, waitingFor };
  }

  logOpened(incarnation: number): void {
    this.#state = { ...this.#state, incarnation };
  }

  raftStarted(): void {
    this.#state = { ...this.#state, isRaftRunning: true };
  }

  raftStopped(): void {
    this.#state = { ...this.#state, isRaftRunning: false };
  }
}
