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

/** The agent's state on disk. Change it with {@linkcode patchDurableState}, and sync it before acting on it. */
export interface DurableState {
  /**
   * The node's promise to stream from no primary of a lower epoch. It keeps a restarted agent from reconnecting to a
   * deposed primary, which could then acknowledge commits again (R15).
   */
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
  /**
   * Set if the data entered its epoch as a running standby. pgraft does not end its recovery before it has saved another
   * epoch, so a control file that shows a primary proves a start or a promotion outside pgraft (R14).
   */
  readonly isStandby?: true;
  /** The timeline to which this node was last about to promote; absent for none. */
  readonly promotesTo?: Timeline;
  /** The operator's last `reinit` whose clone has begun, so that it continues after a restart; absent for none. */
  readonly reinit?: { readonly task: number; readonly isCloned: boolean };
  /** The bootstrap attempt in which this node created the data directory; 0 if it did not. */
  readonly bootstrapAttempt: number;
  /** The system identifier of the database that this node adopted or began to adopt; empty for none. */
  readonly adopted: string;
  /**
   * Set if the node returns from a site that was declared lost, with WAL that belongs to no known epoch. Its WAL
   * diverges from the cluster's at or before this LSN (R48).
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
 * Returns the patched state. The pledge never decreases. `followed` is always derived here, so a value in the patch is
 * ignored.
 */
export function patchDurableState(saved: DurableState, patch: Partial<DurableState>): DurableState {
  const next = { ...saved, ...patch };
  next.pledge = Math.max(saved.pledge, next.pledge);

  // A fork point describes the history that the data was on before this patch.
  if (patch.epoch !== undefined && patch.forkLsn === undefined) delete next.forkLsn;
  // So does `isStandby`. The control file of a winner, or of a new directory, is expected to show a primary.
  const changesHistory = patch.epoch !== undefined || patch.incarnation !== undefined;
  if (changesHistory && !patch.isStandby) delete next.isStandby;

  if (patch.incarnation !== undefined) {
    // A new data directory does not inherit the past of the one that it replaces (R3).
    next.followed = next.epoch;
  } else if (next.rewound > 0) {
    // Rewound data confirms no commits until it is consistent, so it has not followed its new epoch yet.
    next.followed = saved.followed;
  } else {
    // Never decrease: the data directory may have confirmed commits in any epoch that it once followed.
    next.followed = Math.max(saved.followed, patch.epoch ?? 0);
  }
  return next;
}
