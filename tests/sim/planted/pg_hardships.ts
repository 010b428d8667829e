import type { PgBug } from "./patch.ts";

/** Bugs that only locks, lag, recycled WAL or a damaged disk reveal. */
export const PG_HARDSHIP_BUGS: readonly PgBug[] = [
  {
    name: "pg_slots_before_promotion",
    wrong: "A winner insists on making its slots, which needs SQL, before it promotes.",
    standsFor: "R37",
    edits: [{
      file: "pg/policy/plan_primary.ts",
      old: "if (slots && view.failures === 0 && !server.unanswered) return slots;",
      new: "if (slots) return slots;",
    }],
    seeds: 1,
  },
  {
    name: "pg_seal_needs_sql",
    wrong: "A standby that answers no query is not sealed.",
    standsFor: "R37",
    edits: [{
      file: "pg/policy/local_copy.ts",
      old: "return isEndKnown ? { lsn, timeline } : null;",
      new: "return isEndKnown && !server.unanswered ? { lsn, timeline } : null;",
    }],
    seeds: 1,
  },
  {
    name: "pg_hung_probe_ignored",
    wrong: "A primary whose probe never commits stays the primary.",
    standsFor: "R9",
    edits: [{ file: "pg/agent/observer.ts", old: '{ reason: "postmaster_hung", detail: result.why }', new: "null" }],
    seeds: 1,
  },
  {
    name: "pg_lock_deposes",
    wrong: "A primary that waits for a lock counts as hung.",
    standsFor: "R37",
    edits: [{
      file: "pg/policy/report_of.ts",
      old: "return server.failing && { epoch, ...server.failing };",
      new:
        'return server.unanswered ? { epoch, reason: "postmaster_hung", detail: "" } : server.failing && { epoch, ...server.failing };',
    }],
    seeds: 1,
  },
  {
    name: "pg_blind_primary_believed",
    wrong: "What a primary last said of its only standby is believed while a catalog is locked.",
    standsFor: "R6, R37",
    edits: [{
      file: "pg/policy/active_epoch.ts",
      old: "  if (primary.isBlind) {",
      new: "  if (primary.isBlind === undefined && false) {",
    }],
    seeds: 1,
  },
  {
    name: "pg_crashed_primary_wins_alone",
    wrong: "A primary that has crashed wins without a look at the members that are starting.",
    standsFor: "R38",
    edits: [{
      file: "pg/policy/choose_winner.ts",
      old: "if (phaseMs >= EVIDENCE_WAIT_MS) return [];",
      new: "if (phaseMs >= 0) return [];",
    }],
    seeds: 1,
  },
  {
    name: "pg_damage_unnoticed",
    wrong: "A primary with less WAL than its standby still covers its rule.",
    standsFor: "R38",
    edits: [{
      file: "pg/policy/choose_winner.ts",
      old: "comparePositions(primary.position, sent) >= 0",
      new: "primary.position.lsn >= 0",
    }],
    seeds: 1,
  },
  {
    name: "pg_flushed_ignored",
    wrong: "A winner may be below what standbys had flushed.",
    standsFor: "R38",
    edits: [{
      file: "pg/cluster/lineage.ts",
      old: "return flushed !== null && comparePositions(position, flushed) < 0;",
      new: "return flushed !== null && position.lsn < 0;",
    }],
    seeds: 1,
  },
  {
    name: "pg_lost_wal_rewound",
    wrong: "A standby with WAL that its primary has lost is rewound.",
    standsFor: "R38",
    edits: [{
      file: "pg/cluster/lineage.ts",
      old: 'grant?.proof === "primary" && position.lsn > grant.startLsn',
      new: 'grant?.proof === "primary" && position.lsn < 0',
    }],
    seeds: 1,
  },
  {
    name: "pg_damaged_primary_follows",
    wrong: "A primary that has lost WAL becomes a standby with its old tables.",
    standsFor: "R38",
    edits: [{
      file: "pg/cluster/lineage.ts",
      old: "position.epoch !== epoch && position.lsn < forkLsn",
      new: "position.epoch !== epoch && forkLsn < 0",
    }],
    seeds: 1,
  },
  {
    name: "pg_stopped_without_successor",
    wrong: "A slow primary is stopped although nobody can take over.",
    standsFor: "R39",
    edits: [{
      file: "pg/policy/primary_failure.ts",
      old: 'if (!isStall(loss.reason) && loss.reason !== "disk_full") return loss;',
      new: 'if (loss.reason !== "unreachable") return loss;',
    }],
    seeds: 1,
  },
  {
    name: "pg_pause_keeps_it_down",
    wrong: "A primary that crashes during a pause stays down.",
    standsFor: "R33, R39",
    edits: [{ file: "pg/policy/decide.ts", old: 'state.paused && reason === "postmaster_gone"', new: "false" }],
    seeds: 1,
  },
  {
    name: "pg_pause_fails_over",
    wrong: "A standby takes over during a pause, because it is ready first.",
    standsFor: "R33",
    edits: [{
      file: "pg/policy/sealing.ts",
      old: 'if (attempt.kind !== "restart") return false;',
      new: 'if (attempt.kind !== "restart" || paused) return false;',
    }],
    seeds: 1,
  },
  {
    name: "pg_readers_before_writes",
    wrong: "Commits wait for a standby whose replay a query blocks.",
    standsFor: "R40",
    edits: [{
      file: "pg/policy/plan_following.ts",
      old: "server.isReplayBlocked && view.areCommitsWaiting",
      new: "false",
    }],
    seeds: 1,
  },
  {
    name: "pg_readers_ended_for_nothing",
    wrong: "Readers are ended although no commit waits for their standby.",
    standsFor: "R40",
    edits: [{
      file: "pg/policy/plan_following.ts",
      old: "server.isReplayBlocked && view.areCommitsWaiting",
      new: "server.isReplayBlocked",
    }],
    seeds: 1,
  },
  {
    name: "pg_unreachable_primary_stays",
    wrong: "A primary that no standby reaches stays the primary.",
    standsFor: "R40",
    edits: [{
      file: "pg/policy/primary_failure.ts",
      old: "return times[rule.required - 1] ?? 0;",
      new: "return times.length;",
    }],
    seeds: 1,
  },
  {
    name: "pg_unreachable_wins_again",
    wrong: "A primary that no standby reaches wins again with its unconfirmed tail.",
    standsFor: "R16, R40",
    edits: [{ file: "pg/policy/choose_winner.ts", old: '  "unreachable",\n', new: "" }, {
      file: "pg/policy/choose_winner.ts",
      old: "[some.filter(isReady), some]",
      new: "[some]",
    }],
    seeds: 1,
  },
  {
    name: "pg_archive_unused",
    wrong: "A standby is cloned although the archive has what it lacks.",
    standsFor: "R41",
    edits: [{
      file: "pg/policy/plan_following.ts",
      old: "if (!mayFetchWal) return planClone",
      new: "if (mayFetchWal || toLsn > 0) return planClone",
    }],
    seeds: 1,
  },
  {
    name: "pg_seals_before_replay",
    wrong: "The survivor of a forced failover seals before it has taken the archive's WAL.",
    standsFor: "R43",
    edits: [{
      file: "pg/policy/plan_sealing.ts",
      old: "if (nextWal(state, phase, view)) return false;",
      new: "",
    }],
    seeds: 1,
  },
  {
    name: "pg_old_seal_outlives_replay",
    wrong: "A seal from before the operator asked for a replay still counts.",
    standsFor: "R43",
    edits: [{
      file: "pg/cluster/apply_epoch.ts",
      old: "sealsAgain ? phase.epoch + 1 : phase.epoch",
      new: "sealsAgain ? phase.epoch : phase.epoch",
    }],
    seeds: 1,
  },
  {
    name: "pg_waits_for_recycled_wal",
    wrong: "A standby waits for ever for WAL that is nowhere.",
    standsFor: "R41",
    edits: [{
      file: "pg/policy/plan_following.ts",
      old: "if (!mayFetchWal) return planClone(state, active, view);",
      new: "if (!mayFetchWal) return null;",
    }],
    seeds: 1,
  },
  {
    name: "pg_restart_through_recovery",
    wrong: "A clean restart goes through recovery, which empties unlogged relations.",
    standsFor: "R42",
    edits: [{
      file: "pg/policy/sealing.ts",
      old: "if (last && isRestart &&",
      new: "if (last && isRestart && archived < 0 &&",
    }],
    seeds: 1,
  },
  {
    name: "pg_primary_start_after_crash",
    wrong: "A winner that has crashed starts as a primary again.",
    standsFor: "R24, R42",
    edits: [{ file: "pg/policy/plan_primary.ts", old: " || !isShutDown(view)) {", new: ") {" }, {
      file: "pg/policy/plan_primary.ts",
      old: "end?.lsn === grant.startLsn",
      new: "true",
    }],
    seeds: 1,
  },
  {
    name: "pg_continued_timeline_diverges",
    wrong: "WAL that a standby has streamed after a clean restart counts for the epoch before.",
    standsFor: "R42",
    edits: [{
      file: "pg/cluster/lineage.ts",
      old: "const isNext = grant.parent === epoch &&",
      new: "const isNext = false &&",
    }],
    seeds: 1,
  },
];
