/**
 * Types for the logical replication slots that survive a failover (R35). The policy and the PostgreSQL layer share
 * them.
 *
 * @module
 */

/** The first version of PostgreSQL that copies logical slots to standbys. */
export const SLOT_SYNC_MAJOR = 17;

/** A logical slot with `failover = true`, as one server has it. */
export interface FailoverSlot {
  readonly name: string;
  /** Whether it was synchronized from a primary. A promotion does not reset this. */
  readonly isSynced: boolean;
  /** Whether a consumer could read from it if this server were the primary. */
  readonly isUsable: boolean;
}

/** The settings that let failover slots follow a change of primary (R35). */
export interface SlotSettings {
  /** `hot_standby_feedback` */
  readonly sendsFeedback: boolean;
  /** `sync_replication_slots` */
  readonly syncs: boolean;
  /** `synchronized_standby_slots` */
  readonly standbySlots: string;
}

/** The settings of a cluster without failover slots. */
export const NO_SLOT_SETTINGS: SlotSettings = { sendsFeedback: false, syncs: false, standbySlots: "" };
