/**
 * The advice in the findings `not_writable` and `unprotected`. It is derived from the policy's own assessment, because
 * the code in the service status is too coarse to choose a remedy.
 *
 * @module
 */
import { assessFaultTolerance, assessWritability, type Writability } from "../../../pg/policy/mod.ts";
import type { Evidence } from "../../ha/availability/evidence.ts";
import { describeObstacle } from "../../ha/availability/fault_tolerance.ts";

const RESTORE_A_STANDBY = "Bring a standby back, or see synchronous_mode in docs/concepts/architecture.md";

/** Only outages with a known remedy have a hint. For the others, `pgraft ctl failover status` shows the cause. */
const OUTAGE_HINTS: Partial<Record<Writability["kind"], string>> = {
  no_usable_data:
    "Check each node's error. Restore a backup only if the data is lost (docs/runbooks/point-in-time-recovery.md)",
  open_failed:
    "It accepts connections as soon as that is fixed. On its machine, pgraft's OS user can log in as any role over the local socket (docs/runbooks/no-primary.md)",
  awaits_standby: RESTORE_A_STANDBY,
  commits_wait: RESTORE_A_STANDBY,
  system_error:
    "A healthy standby takes over after failover_timeout. If there is none, fix the error and restart PostgreSQL",
  logins_refused: "pgraft ctl config show lists the pg_hba rules, and pgraft ctl config set hba.NAME=RULE changes one",
  full: "Terminate idle sessions, or raise max_connections",
  wraparound: "Remove old prepared transactions, sessions and replication slots, then run VACUUM in every database",
};

/** Returns what to do about an outage, or why a writable cluster is not fault tolerant; otherwise null. */
export function availabilityHint(evidence: Evidence): string | null {
  const { state, observations, group } = evidence;
  const writability = assessWritability(state, observations, group);
  if (writability.kind !== "writable") return OUTAGE_HINTS[writability.kind] ?? null;

  const { spareNodes, obstacle } = assessFaultTolerance(state, observations, group.voters);
  if (spareNodes > 0) return null;
  // No node may fail, but there is no advice to give unless the reason is known.
  if (obstacle === null || obstacle.kind === "unknown") return null;

  const consequence = `After the loss of a node, ${describeObstacle(obstacle, evidence)}`;
  // Two voters lose their majority with either node, which only a third voter can fix.
  return group.voters.length === 2 ? `${consequence}. Add a database node or a witness` : consequence;
}
