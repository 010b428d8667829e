/**
 * The part of an agent's report about a node that is being cloned or rewound, or fetches archived WAL (R29, R41).
 *
 * @module
 */
import type { MemberId } from "../../cluster/mod.ts";

/** The progress of a clone or rewind. */
export interface RejoinReport {
  /** The progress of the running clone; absent for none. */
  readonly copy?: TransferProgress;
  /** The member needs a clone and waits until the sync rules release its data directory (R4). */
  readonly needsClone: boolean;
  /** The member must be rewound and waits for the primary's checkpoint (T17); otherwise absent. */
  readonly awaitsCheckpoint?: boolean;
  /** Set if commits wait for this member, and the primary has not served it for `failover_timeout` (R21). */
  readonly isRejoinBlocked?: true;
}

/** The progress of a clone. */
export interface TransferProgress {
  readonly source: TransferSource;
  /** The estimated remaining time; null if there is no estimate. */
  readonly leftMs: number | null;
  readonly doneBytes: number;
  /** What a clone has had to transfer, including WAL. `doneBytes` also counts the blocks that were equal. */
  readonly sentBytes?: number;
  /** The source's estimate; it may grow. */
  readonly totalBytes: number;
}

/** Where a clone gets its files, or a standby the WAL that its upstream has removed. */
export type TransferSource =
  | { readonly kind: "member"; readonly id: MemberId }
  | { readonly kind: "archive" };
