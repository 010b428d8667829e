import type { PgBug } from "./patch.ts";

/** Bugs in promotion, barriers, sync rules, fencing and rejoining. */
export const PG_EPOCH_BUGS: readonly PgBug[] = [
  {
    name: "pg_opens_before_its_barrier",
    wrong: "A winner opens before k standbys hold a commit of its epoch.",
    standsFor: "R20, T5",
    edits: [
      {
        file: "pg/policy/local/plan_primary.ts",
        old: "  if (view.takeover.barrier !== rule.number) {",
        new: `  if (view.takeover.barrier !== rule.number && phase.kind === "open") {`,
      },
      {
        file: "pg/policy/local/plan_primary.ts",
        old: `  const wasClosed = hba === "closed" || hba === "closing";`,
        new: "  const wasClosed = false;",
      },
      { file: "pg/policy/local/invariants.ts", old: " && view.takeover.barrier === step.rule", new: "" },
    ],
    seeds: 200,
  },
  {
    name: "pg_hba_before_the_opening",
    wrong: "A winner writes pg_hba.conf before its opening is committed, so any reload admits clients.",
    standsFor: "R1",
    edits: [{
      file: "pg/agent/takeover/opening.ts",
      old: "  const result = await ports.propose({",
      new: '  await files.write({ hba: "open" });\n  const result = await ports.propose({',
    }],
    seeds: 5,
  },
  {
    name: "pg_start_awaits_the_opening",
    wrong: "A stopped member delays its start until the opening, although the barrier needs it.",
    standsFor: "R20",
    edits: [{
      file: "pg/policy/local/plan_following.ts",
      old: "      return mayStartLater(state, active, view)\n",
      new: `      return active.phase.kind === "granted"\n`,
    }],
    seeds: 60,
  },
  {
    name: "pg_roles_after_the_opening",
    wrong: "A winner makes the roles of members that its copy does not know only once it is open.",
    standsFor: "R20",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "if (access && isTurnOfAccess && !server.unanswered) return access;",
      new: 'if (access && phase.kind === "open") return access;',
    }],
    seeds: 100,
  },
  {
    name: "pg_rule_retired_without_barrier",
    wrong: "An old rule is retired before the new one was proved.",
    standsFor: "R18",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "  if (view.takeover.barrier !== rule.number) {",
      new: `  if (view.takeover.barrier !== rule.number && phase.kind !== "open") {`,
    }],
    seeds: 300,
  },
  {
    name: "pg_who_left_lets_go_on",
    wrong: "A rule is proved while the walsender of a copy that left may read the list of before.",
    standsFor: "R18, R20",
    edits: [{ file: "pg/cluster/rules.ts", old: "  return grows || hasLeft;", new: "  return grows;" }],
    seeds: 100,
  },
  {
    name: "pg_rule_not_followed",
    wrong: "A new rule is committed and the server goes on by the old one.",
    standsFor: "R18",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "  if (view.rendered.rule !== rule.number && !seeWaiting) {",
      new: `  if (
    view.rendered.rule !== rule.number && !seeWaiting && phase.kind !== "open"
  ) {`,
    }],
    seeds: 300,
  },
  {
    name: "pg_names_before_seen_waiting",
    wrong: "The names go into a list that was empty before a commit waited.",
    standsFor: "R20, T8",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: 'view.settings.standbyList === "unverified" && rule.required > 0;',
      new: "false;",
    }],
    seeds: 300,
  },
  {
    name: "pg_reopens_without_barrier",
    wrong: "A primary that closed itself opens again at once.",
    standsFor: "R24, R28",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "!isChanging && !wasClosed) return null;",
      new: "!isChanging) return null;",
    }],
    seeds: 1500,
  },
  {
    name: "pg_promotes_twice",
    wrong: "A winner that stopped after its promotion promotes again.",
    standsFor: "R10, R17, R24",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: `  if (
    timeline >= grant.timeline || isUngrantedTimeline`,
      new: "  if (isUngrantedTimeline",
    }, {
      // PostgreSQL's port refuses such a timeline too.
      file: "tests/sim/pg/postgres.ts",
      old: "if (target <= timelineOf(disk.wal))",
      new: "if (target < 0)",
    }],
    seeds: 300,
  },
  {
    name: "pg_primary_again_without_grant",
    wrong: "A primary that was restarted goes on with its old grant.",
    standsFor: "R24, T5",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "      return active.grant.promoted ||\n          isPastTakeover(state, active, view, server)\n        ?",
      new: "      return false\n        ?",
    }, {
      file: "pg/policy/local/plan_primary.ts",
      old:
        '      return active.grant.promoted\n        ? idle("primary_stopped")\n        : planStart(state, active, view);',
      new: '      return { kind: "start" };',
    }],
    seeds: 200,
  },
  {
    name: "pg_sessions_stay_at_promotion",
    wrong: "Sessions that sat on the standby are there when it is promoted.",
    standsFor: "R22",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: '  if (rendered.hba !== "closed" || server.sessions > 0) {\n    return { kind: "close" };\n  }',
      new: "",
    }, {
      file: "pg/agent/takeover/sync_standbys.ts",
      old: "this.server.close({ names }),",
      new: "this.#files.apply({ names }),",
    }],
    seeds: 1500,
  },
  {
    name: "pg_old_primary_left_running",
    wrong: "A primary that sees a later grant is left as it is.",
    standsFor: "R11, R33",
    edits: [{
      file: "pg/policy/local/plan_following.ts",
      old: `      return markDataUngranted(state, view, server.timeline) ??
        { kind: "stop", mode: "immediate", why };
    }`,
      new: `      return idle("starting");
    }`,
    }],
    seeds: 50,
  },
  {
    name: "pg_old_primary_seals_running",
    wrong: "An old primary does not stop when an attempt begins.",
    standsFor: "R12",
    edits: [{
      file: "pg/policy/local/plan_sealing.ts",
      old: `      return markDataUngranted(state, view, server.timeline) ?? {
        kind: "stop",
        mode: isOrderly(phase, view) ? "fast" : "immediate",
        why: "A primary change is starting",
      };`,
      new: `      return idle("starting");`,
    }],
    seeds: 50,
  },
  {
    name: "pg_follows_with_a_tail",
    wrong: "Where a log ends is not known when it is told to follow.",
    standsFor: "R29, T12",
    edits: [{
      file: "pg/policy/local/local_data.ts",
      old: "const { isEndKnown, endLsn: lsn, timeline } = server;",
      new: "const { isEndKnown, replayLsn: lsn, timeline } = server;",
    }],
    seeds: 1500,
  },
  {
    name: "pg_diverged_follows",
    wrong: "What diverged is led to follow instead of rewound.",
    standsFor: "R29",
    edits: [{
      file: "pg/policy/local/plan_following.ts",
      old: `  if (relation.kind === "prefix") {`,
      new: `  if (relation.kind !== "unknown") {`,
    }],
    seeds: 1000,
  },
  {
    name: "pg_closed_by_its_files",
    wrong: "What an earlier agent wrote to be closed is taken for closed.",
    standsFor: "R22, R28",
    edits: [{
      file: "pg/agent/config/server_files.ts",
      old: `this.recordLoaded({ hba: "closing" });`,
      new: `this.recordLoaded({ hba: "closed" });`,
    }],
    says: "the restarted agent fences the primary",
    seeds: 1,
  },
  {
    name: "pg_inconsistent_copy_counts",
    wrong: "What is rewound acknowledges commits before it is of any use.",
    standsFor: "R2, R29",
    edits: [{
      file: "pg/policy/local/plan_following.ts",
      old: '{ kind: "recover_from", epoch, upstream: winner.id }',
      new: '{ kind: "follow", epoch, upstream: winner.id }',
    }],
    seeds: 1,
  },
  {
    name: "pg_hand_made_timeline_counts",
    wrong: "Log of a promotion that nobody granted has a position.",
    standsFor: "R14, R17, T27",
    edits: [{
      file: "pg/policy/local/local_data.ts",
      old: `  if (saved.epoch === UNGRANTED) return true;
`,
      new: "  if (saved.epoch !== 0) return false;\n",
    }],
    seeds: 200,
  },
  {
    name: "pg_conninfo_of_any_epoch",
    wrong: "A standby that streams under an old conninfo holds commits.",
    standsFor: "R3, R15",
    edits: [
      {
        file: "pg/cluster/names.ts",
        old: "_${incarnation.toString(36)}_${epoch}`;",
        new: "_${incarnation.toString(36)}_${Math.min(epoch, 1)}`;",
      },
      { file: "pg/agent/observe/standby_progress.ts", old: "named?.epoch !== this.ctx.saved.epoch", new: "!named" },
      { file: "pg/agent/takeover/barrier.ts", old: "named?.epoch !== rule.epoch ||", new: "!named ||" },
      { file: "tests/sim/pg/scenarios_failover.ts", old: "_${epoch}`;", new: "_${Math.min(epoch, 1)}`;" },
    ],
    seeds: 400,
  },
  {
    name: "pg_rejoin_awaits_barrier",
    wrong: "Who must give up its copy waits for an opening that needs it.",
    standsFor: "R21",
    edits: [{
      file: "pg/policy/local/plan_rebuild.ts",
      old: `  if (phase.kind !== "open" || !registered) return false;`,
      new: "  if (!registered) return false;",
    }],
    seeds: 200,
  },
  {
    name: "pg_told_once_only",
    wrong: "An upstream that was noted counts as told after a restart.",
    standsFor: "R12, R15",
    edits: [{
      file: "pg/policy/local/plan_following.ts",
      old: "    if (rendered.upstream?.epoch !== epoch) {",
      new: "    if (rendered.upstream?.epoch === -1) {",
    }],
    seeds: 300,
  },
  {
    name: "pg_never_fences_itself",
    wrong: "A primary that is cut off stays open.",
    standsFor: "R28",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "  return sinceLeaderContactMs >= deadlines.fenceMs && unacknowledgedMs >= deadlines.fenceMs;",
      new: "  return sinceLeaderContactMs < 0 && unacknowledgedMs >= deadlines.fenceMs;",
    }],
    seeds: 20,
  },
  {
    name: "pg_fences_in_an_election",
    wrong: "A primary closes though its standbys acknowledge.",
    standsFor: "R28",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "  return sinceLeaderContactMs >= deadlines.fenceMs && unacknowledgedMs >= deadlines.fenceMs;",
      new: "  return sinceLeaderContactMs >= deadlines.fenceMs && unacknowledgedMs >= 0;",
    }],
    says: "R28",
    seeds: 1,
  },
  {
    name: "pg_change_that_never_ends",
    wrong: "A change of rule whose standbys are gone is waited for.",
    standsFor: "R18",
    edits: [{
      file: "pg/policy/sync_rule.ts",
      old: "isRuleChanging(state) && !primary.isUnresponsive && isMet(rule, primary.standbys)",
      new: "isRuleChanging(state)",
    }],
    seeds: 200,
  },
  {
    name: "pg_checkpoint_after_opening_only",
    wrong: "A primary makes the checkpoint that others need for a rewind only once it is open.",
    standsFor: "T17, R20",
    edits: [{
      file: "pg/policy/local/plan_upkeep.ts",
      old: "  return isOpen || view.peers.isCheckpointAwaited;",
      new: "  return isOpen;",
    }],
    seeds: 100,
  },
  {
    name: "pg_waiting_commits_block_rejoin",
    wrong: "A primary stays open although its waiting commits keep out the standby that they wait for.",
    standsFor: "T3, R21",
    edits: [{
      file: "pg/policy/local/plan_primary.ts",
      old: "planFence(state, view, server) ?? planUnblockRejoin(state, view)",
      new: "planFence(state, view, server)",
    }],
    seeds: 1,
  },
  {
    name: "pg_unopened_epoch_binds",
    wrong: "The rules of an epoch that never opened bind who takes over, whose copies may be gone.",
    standsFor: "R1, R21",
    edits: [{
      file: "pg/cluster/rules.ts",
      old: `  return phase.kind === "granted"
    ?`,
      new: `  return phase.kind === "bootstrapping"
    ?`,
    }],
    seeds: 600,
  },
  {
    name: "pg_half_rewound_seals_nothing",
    wrong: "A copy that is being rewound is waited for, though it never followed the epoch that is lost.",
    standsFor: "R2, R12, R29",
    edits: [{
      file: "pg/policy/local/plan_sealing.ts",
      old: "  if (saved.incarnation === null || saved.epoch <= 0) return false;",
      new: "  if (saved.incarnation === null || saved.epoch !== -9) return false;",
    }],
    seeds: 10,
  },
];
