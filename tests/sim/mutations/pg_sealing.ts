import type { PgBug } from "./patch.ts";

/** Bugs in pledges, seals, coverage and the choice of the winner. */
export const PG_SEALING_BUGS: readonly PgBug[] = [
  {
    name: "pg_sealed_without_pledge",
    wrong: "A member seals without writing its pledge first.",
    standsFor: "R12",
    edits: [
      {
        file: "pg/policy/local/plan.ts",
        old: `phase.kind === "sealing" && view.saved.pledge < phase.epoch`,
        new: `phase.kind === "sealing" && view.saved.pledge < 0`,
      },
      {
        file: "pg/policy/local/plan_sealing.ts",
        old: "  if (saved.pledge < phase.epoch || saved.upstream !== null) return",
        new: "  if (saved.upstream !== null) return",
      },
    ],
    says: "pledged to",
    seeds: 10,
  },
  {
    name: "pg_pledge_not_obeyed",
    wrong: "A member that restarts follows an epoch below its pledge, on an old state that it did not confirm.",
    standsFor: "R12, R15",
    edits: [
      {
        file: "pg/policy/local/plan.ts",
        old: "  if (view.saved.pledge > phase.epoch)",
        new: "  if (view.saved.pledge > phase.epoch + 1000)",
      },
      {
        file: "pg/agent/observe/leader_contact.ts",
        old: `#standing: Standing = "unconfirmed";`,
        new: `#standing: Standing = "confirmed";`,
      },
    ],
    seeds: 100,
  },
  {
    name: "pg_unsealed_counted",
    wrong: "A member that has not sealed yet covers rules.",
    standsFor: "R2, R11",
    edits: [{
      file: "pg/policy/seals.ts",
      old: "if (report?.sealed !== epoch || report.incarnation === null) continue;",
      new: "if (!report || report.incarnation === null) continue;",
    }],
    seeds: 10,
  },
  {
    name: "pg_older_attempt_counted",
    wrong: "What was reported for an older attempt counts for this one.",
    standsFor: "R10",
    edits: [{
      file: "pg/policy/seals.ts",
      old: "if (report?.sealed !== epoch || report.incarnation === null) continue;",
      new: "if (!report?.sealed || report.incarnation === null) continue;",
    }],
    seeds: 200,
  },
  {
    name: "pg_walreceiver_not_awaited",
    wrong: "A standby counts as sealed while its walreceiver ends.",
    standsFor: "R12, T13",
    edits: [{
      file: "pg/policy/local/plan_sealing.ts",
      old: "if (saved.pledge < phase.epoch || saved.upstream !== null) return false;",
      new: "if (saved.pledge < phase.epoch) return false;",
    }, {
      file: "pg/policy/local/plan_sealing.ts",
      old: "return !isReceiving && knownEnd(view) !== null;",
      new: "return isReceiving || knownEnd(view) !== null;",
    }],
    says: "still streams",
    seeds: 10,
  },
  {
    name: "pg_end_taken_for_known",
    wrong: "What is replayed so far after a restart is taken for the end.",
    standsFor: "R12, T12",
    edits: [{
      file: "pg/policy/local/report_of.ts",
      old: 'server.kind === "standby" ? server.endLsn : server.flushLsn',
      new: 'server.kind === "standby" ? server.replayLsn : server.flushLsn',
    }],
    seeds: 400,
  },
  {
    name: "pg_newest_rule_only",
    wrong: "Only the newest rule must be covered.",
    standsFor: "R1, R2",
    edits: [{
      file: "pg/cluster/rules.ts",
      old: "  return [...state.rules, ...transitionalRules(state.rules)].filter((rule) =>",
      new: "  return state.rules.slice(-1).filter((rule) =>",
    }],
    seeds: 300,
  },
  {
    name: "pg_position_by_lsn_alone",
    wrong: "The longest log wins, whatever epoch it is of.",
    standsFor: "R14",
    edits: [{
      file: "pg/cluster/lineage.ts",
      old: "  return a.epoch - b.epoch || a.lsn - b.lsn;",
      new: "  return a.lsn - b.lsn;",
    }],
    seeds: 1500,
  },
  {
    name: "pg_lowest_wins",
    wrong: "Any sealed member may win, also one that lacks commits.",
    standsFor: "R16",
    edits: [{
      file: "pg/policy/sealing.ts",
      old: `  const top = preferred.filter(({ position }) =>
    comparePositions(position, best.position) === 0
  );
  const winner`,
      new: `  const top = preferred;
  const winner`,
    }],
    says: "without row",
    seeds: 20,
  },
  {
    name: "pg_nofailover_wins",
    wrong: "A member with the tag nofailover is promoted.",
    standsFor: "R16",
    edits: [{ file: "pg/cluster/permissions.ts", old: "if (member.tags.nofailover)", new: "if (false)" }],
    says: "R16",
    seeds: 1,
  },
  {
    name: "pg_strict_within_zone",
    wrong: "Mode strict goes on within the primary's zone.",
    standsFor: "R45",
    edits: [{
      file: "pg/policy/sync_rule.ts",
      old: `state.mode === "quorum" && !awaitsClones`,
      new: "!awaitsClones",
    }],
    seeds: 1,
    says: "One zone has acknowledged",
  },
  {
    name: "pg_remote_in_quorum",
    wrong: "Commits wait for the second site.",
    standsFor: "R46",
    edits: [{ file: "pg/cluster/permissions.ts", old: "!leaving && isCoreMember(member)", new: "!leaving" }],
    seeds: 1,
    says: "R46",
  },
  {
    name: "pg_living_rule",
    wrong: "An epoch's k follows from who is alive.",
    standsFor: "R6",
    edits: [{
      file: "pg/policy/sync_rule.ts",
      old: "dataDirIdsOf(others), required }",
      new: "dataDirIdsOf(others), required: others.every(isReached) ? required : 0 }",
    }],
    seeds: 100,
  },
  {
    name: "pg_degraded_beside_a_standby",
    wrong: "Of two the standby is left out though it streams.",
    standsFor: "R6",
    edits: [{
      file: "pg/policy/sync_rule.ts",
      old: "  if (!absent) return false;",
      new: `  if (!absent) return observations.get(dataDir.id)?.agent !== "alive";`,
    }],
    says: "R6",
    seeds: 1,
  },
  {
    name: "pg_gone_agent_is_lost",
    wrong: "A primary is deposed as soon as its agent is gone.",
    standsFor: "R7",
    edits: [{
      file: "pg/policy/primary_failure.ts",
      old: `const isDown = stream.kind === "refused";`,
      new: `const isDown = isGone || stream.kind === "refused";`,
    }],
    says: "R7, R8",
    seeds: 1,
  },
];
