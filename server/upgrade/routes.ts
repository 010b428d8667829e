/**
 * The routes that start, cancel, finish and roll back a major upgrade (R44). Each checks its preconditions and commits
 * one command. The leader and the agents do the work, so an upgrade continues if the caller disconnects.
 *
 * @module
 */
import { type Lsn, nullIf } from "../../base/mod.ts";
import {
  activeUpgrade,
  awaitsAnalysis,
  currentPrimary,
  expectedPauseMs,
  type Upgrade,
  type UpgradeFailure,
  type UpgradeStage,
} from "../../pg/cluster/mod.ts";
import { formatConfigAuthor } from "../ha/api/config_routes.ts";
import { whyNotSettled } from "../ha/checks/settled.ts";
import type { RaiseLevel } from "../ha/feature_level.ts";
import type { Ha } from "../ha/ha.ts";
import { describeUpgradeEvent, upgradeNotes } from "../ha/messages/upgrade.ts";
import { proposeRequest } from "../ha/requests/propose.ts";
import { CLUSTER } from "../ha/state.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import { MemberCall } from "../platform/member_call.ts";
import { UPGRADE_API, type UpgradeJson } from "./schemas.ts";

/** Counting more WAL than this would keep the operator waiting. */
const MAX_COUNTED_BYTES = 256 << 20;
const COUNT_TIMEOUT_MS = 8000;

/** Returns the latest upgrade or rehearsal; null if there has been none. */
export function upgradeToJson({ node }: Ha): UpgradeJson | null {
  const { upgrade } = node.state(CLUSTER);
  if (!upgrade) return null;

  const { number, stage, formerMajor, to, isDryRun, author, rehearsalMs, kept, isAnalyzed, steps } = upgrade;
  const { nameOf } = node;
  const pausedAtMs = beganAtMs(upgrade, "paused");
  const openAtMs = beganAtMs(upgrade, "open");
  return {
    number,
    stage,
    from: formerMajor,
    to: to.major,
    dry_run: isDryRun,
    author,
    rehearsal_ms: rehearsalMs,
    expected_pause_ms: expectedPauseMs(upgrade),
    pause_ms: pausedAtMs === null || openAtMs === null ? null : Math.max(0, openAtMs - pausedAtMs),
    kept: kept?.id ?? null,
    analyzed: isAnalyzed,
    analyzing: awaitsAnalysis(upgrade),
    notes: upgradeNotes(upgrade, nameOf),
    steps: steps.map(({ stage, event, atMs }) => ({
      stage,
      text: describeUpgradeEvent(event, upgrade, nameOf),
      at_ms: atMs,
    })),
  };
}

function beganAtMs({ steps }: Upgrade, stage: UpgradeStage): number | null {
  return steps.find((step) => step.stage === stage)?.atMs ?? null;
}

function requireUpgrade(ha: Ha): Upgrade {
  const upgrade = activeUpgrade(ha.state());
  if (upgrade) return upgrade;
  throw new Problem("conflict", "No upgrade is under way: pgraft ctl upgrade status shows the last one");
}

/** Binds the routes. `whyArchivingLags` returns why WAL is not archived yet, or null. */
export function upgradeRoutes(shared: Ha, raiseLevel: RaiseLevel, whyArchivingLags: () => string | null): Route[] {
  const { node } = shared;
  const countCommits = new MemberCall(node, "count_commits", async (fromLsn: Lsn) => {
    const counted = await shared.requireInstance().wal.countDiscardedWal(fromLsn);
    return counted?.commits ?? null;
  }, { timeoutMs: COUNT_TIMEOUT_MS });

  const checkRollback = new MemberCall(
    node,
    "way_back",
    (systemId: string | null) => shared.requireLocal().upgrade.findRollbackBlocker(systemId),
    { timeoutMs: COUNT_TIMEOUT_MS },
  );

  /** Counts the commits that a rollback would discard; null if that is unknown or too expensive. */
  async function countNewCommits(ha: Ha): Promise<number | null> {
    const state = ha.state();
    const id = currentPrimary(state)?.id;
    const fromLsn = state.grants[1]?.startLsn;
    if (id === undefined || fromLsn === undefined) return null;

    const bytes = (ha.reports.report(id)?.primary?.flushLsn ?? Infinity) - fromLsn;
    return bytes > MAX_COUNTED_BYTES ? null : await countCommits.ask(id, fromLsn).catch(nullIf(Problem));
  }

  async function endUpgrade(
    call: RouteCall,
    outcome: { step: "finish" } | { step: "fail"; why: UpgradeFailure },
  ): Promise<{ upgrade: UpgradeJson | null }> {
    const ha = await shared.confirmedFor(call);
    await proposeRequest(ha, { type: "upgrade", number: requireUpgrade(ha).number, atMs: Date.now(), ...outcome });
    return { upgrade: upgradeToJson(ha) };
  }

  return bindRoutes(UPGRADE_API, {
    "GET /v1/upgrade": () => ({ upgrade: upgradeToJson(shared.joined()) }),
    "POST /v1/upgrade": async ({ body }, call) => {
      const ha = await shared.confirmedFor(call);
      const state = ha.state();
      // If an upgrade is active already, the reducer refuses the command with a more precise reason.
      const why = activeUpgrade(state) ? null : whyNotSettled(state, ha.reports.observations(), null);
      if (why !== null) {
        throw new Problem("conflict", `${why}. An upgrade needs every member: try again when all is well`);
      }
      const archiveBacklog = whyArchivingLags();
      if (archiveBacklog !== null) {
        throw new Problem(
          "conflict",
          `${archiveBacklog}. An upgrade would give up the WAL that waits: mend that first, or run pgraft ctl backup off`,
        );
      }
      const request = {
        to: body.to.startsWith("/") ? { major: null, binDir: body.to } : { major: Number(body.to), binDir: null },
        isDryRun: body.dry_run,
        keepsOld: body.keep_old,
        maxPauseMs: body.max_pause_ms,
        settings: body.settings,
        author: formatConfigAuthor(call.identity, body.author),
      };
      await proposeRequest(ha, {
        type: "upgrade",
        step: "begin",
        number: (state.upgrade?.number ?? 0) + 1,
        request,
        atMs: Date.now(),
      });
      return { upgrade: upgradeToJson(ha) };
    },
    "POST /v1/upgrade/level": ({ body }, { deadline }) => raiseLevel(deadline, { isDryRun: body.dry_run }),
    "POST /v1/upgrade/cancel": (_input, call) => endUpgrade(call, { step: "fail", why: { kind: "cancelled" } }),
    "POST /v1/upgrade/finish": (_input, call) => endUpgrade(call, { step: "finish" }),
    "POST /v1/upgrade/rollback": async ({ body }, call) => {
      const ha = await shared.confirmedFor(call);
      const upgrade = requireUpgrade(ha);
      const { kept, number } = upgrade;
      if (!kept) {
        throw new Problem("conflict", "No member keeps the old version: restore a backup from before the upgrade");
      }
      const why = await checkRollback.ask(kept.id, upgrade.former?.systemId ?? null).catch((error) => {
        if (error instanceof Problem) return "it does not answer";
        throw error;
      });
      if (why !== null) {
        throw new Problem(
          "conflict",
          `${shared.node.nameOf(kept.id)} was kept as the way back, but ${why}. ` +
            "Mend that, or stay on the new version with pgraft ctl upgrade finish",
        );
      }
      const discarded = { since_ms: beganAtMs(upgrade, "open"), commits: await countNewCommits(ha) };
      if (!body.dry_run) await proposeRequest(ha, { type: "upgrade", step: "rollback", number, atMs: Date.now() });
      return discarded;
    },
  });
}
