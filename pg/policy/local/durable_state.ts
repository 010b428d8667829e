/**
 * The state that an agent keeps on disk. It records what the node has promised, and which history its data directory is
 * on, so that both survive a crash.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { DataIncarnation, Epoch, MemberId, Timeline } from "../../cluster/mod.ts";

/** The member and epoch that a standby is configured to stream from. */
export interface UpstreamMember {
  readonly id: MemberId;
  readonly epoch: Epoch;
}

/** The agent's state on disk. It is synced before the agent acts on it (R12, R15). */
export interface DurableState {
  /** The agent follows no epoch below this one. */
  readonly pledge: Epoch;
  /** The identity of the data directory; null for none. */
  readonly incarnation: DataIncarnation | null;
  /** The epoch that the data follows or was primary in. It determines the history that its LSNs belong to. */
  readonly epoch: Epoch;
  /**
   * The last epoch that this data directory was configured to follow or was primary in. It confirmed nothing in later
   * ones.
   */
  readonly followed: Epoch;
  /** Where PostgreSQL may stream from. Saved before it is configured, cleared after it has disconnected. */
  readonly upstream: UpstreamMember | null;
  /**
   * The epoch that the data directory was rewound to, until it is consistent again; 0 for none. Meanwhile PostgreSQL
   * needs the source's WAL, and this field alone shows which history the data directory is on.
   */
  readonly rewound: Epoch;
  /** The timeline to which this node was last about to promote; absent for none. */
  readonly promotesTo?: Timeline;
  /** The operator's last `reinit` whose clone has begun, so that it continues after a restart; absent for none. */
  readonly reinit?: { readonly task: number; readonly isCloned: boolean };
  /** The bootstrap attempt in which this node created the data directory; 0 if it did not. */
  readonly bootstrapAttempt: number;
  /** The system identifier of the database that this node adopted or began to adopt; empty for none. */
  readonly adopted: string;
  /**
   * For a lost site's data directory without a position: it has left the cluster's history here at the latest (R48).
   */
  readonly forkLsn?: Lsn;
}

/** The durable state of a new node. */
export const EMPTY_DURABLE_STATE: DurableState = {
  pledge: 0,
  incarnation: null,
  epoch: 0,
  followed: 0,
  upstream: null,
  rewound: 0,
  bootstrapAttempt: 0,
  adopted: "",
};

/**
 * Applies a patch and keeps two invariants: the pledge never decreases (R12), and a rewound data directory has not
 * followed its new epoch until it is consistent.
 */
export function patchDurableState(saved: DurableState, patch: Partial<DurableState>): DurableState {
  const next = { ...saved, ...patch };
  next.pledge = Math.max(saved.pledge, next.pledge);

  // A fork point describes the history that the data was on before this patch.
  if (patch.epoch !== undefined && patch.forkLsn === undefined) delete next.forkLsn;

  if (patch.incarnation !== undefined) {
    // A new data directory does not inherit the past of the one that it replaces (R3).
    next.followed = next.epoch;
  } else if (next.rewound > 0) {
    next.followed = saved.followed;
  } else {
    next.followed = Math.max(saved.followed, patch.epoch ?? 0);
  }
  return next;
}
