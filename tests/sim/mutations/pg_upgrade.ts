import type { PgBug } from "./patch.ts";

/** Bugs in a major upgrade. */
export const PG_UPGRADE_BUGS: readonly PgBug[] = [
  {
    name: "pg_linked_without_proof",
    wrong: "A standby links its files wherever its WAL ends.",
    standsFor: "R44",
    edits: [{
      file: "pg/agent/steps/upgrading.ts",
      old: `present(end, "the primary's end")`,
      new: "await this.ctx.pg.data.inspect()",
    }],
    seeds: 1,
    says: "links its files without row",
  },
  {
    name: "pg_old_version_after_commit",
    wrong: "A restarted agent starts the old version before it knows whether the upgrade is committed.",
    standsFor: "R44",
    edits: [{ file: "pg/policy/local/plan.ts", old: "if (view.upgrade?.linked) return false;", new: "" }],
    seeds: 1,
    says: "starts the old version",
  },
  {
    name: "pg_swap_before_commit",
    wrong: "A member puts its new directory in place as soon as it has linked it.",
    standsFor: "R44",
    edits: [{
      file: "pg/policy/local/plan_upgrade.ts",
      old: "if (isReported ||",
      new: `if (isReported && !isPrimary && local.linked) return { kind: "swap", epoch: 0 };
        if (isReported ||`,
    }],
    seeds: 1,
    says: "before the commit",
  },
  {
    name: "pg_rollback_to_any_copy",
    wrong: "A rollback forgets where the old version's WAL ended.",
    standsFor: "R38, R44",
    edits: [{
      file: "pg/cluster/apply/upgrade_commit.ts",
      old: "flushed: { epoch: upgrade.epoch, lsn: end.checkpointLsn, atMs },",
      new: "flushed: null,",
    }],
    seeds: 1,
    says: "without row",
  },
  {
    name: "pg_way_back_not_kept",
    wrong: "The kept member goes over to the new version although the operator wants to keep it.",
    standsFor: "R44",
    edits: [{ file: "pg/policy/upgrade.ts", old: "!rollbackStandby || keepsOld", new: "!rollbackStandby" }],
    seeds: 1,
  },
];
