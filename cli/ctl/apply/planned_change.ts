/**
 * What the planners of `ctl config apply` return. Planning only reads the cluster, so a plan can also serve as a
 * preview.
 *
 * @module
 */

/** A planned change. */
export interface PlannedChange {
  /** Its description; empty if no difference is known, as when a password is set again. */
  readonly lines: readonly string[];
  /** Whether it creates a user or a database, which pg_hba rules may refer to. */
  readonly createsObject?: boolean;
  run(): Promise<unknown>;
}
