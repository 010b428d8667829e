import type { Lsn } from "../../base/mod.ts";
import {
  activeUpgrade,
  awaitsAnalysis,
  currentPrimary,
  expectedPauseMs,
  type Upgrade,
  type UpgradeFailure,
  type UpgradeStage,
} from "../../pg/cluster/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import { Question } from "../platform/question.ts";
import { formatConfigAuthor } from "../ha/api/config_routes.ts";
import type { RaiseLevel } from "../ha/feature_level.ts";
import type { Ha } from "../ha/ha.ts";
import { describeUpgradeEvent, upgradeNotes } from "../ha/messages/upgrade.ts";
import { proposeRequest } from "../ha/requests/propose.ts";
import { whyNotSettled } from "../ha/checks/settled.ts";
import { CLUSTER } from "../ha/state.ts";
import { UPGRADE_API, type UpgradeJson } from "./schemas.ts";

/** Counting more WAL than this would keep the operator waiting. */
const MAX_COUNTED_BYTES = 256 << 20;
const COUNT_TIMEOUT_MS = 8000;

export function upgradeToJson({ node }: Ha): UpgradeJson | null {
  const { upgrade } = node.state(CLUSTER);
  if (!upgrade) return null;
  const { number, stage, formerMajor, to, isDryRun, author, rehearsalMs, kept, isAnalyzed, steps } = upgrade;
  const { nameOf } = node;
  const [pausedAtMs, openAtMs] = [beganAtMs(upgrade, "paused"), beganAtMs(upgrade, "open")];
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
  return steps.find((one) => one.stage === stage)?.atMs ?? null;
}

function requireUpgrade(ha: Ha): Upgrade {
  const upgrade = activeUpgrade(ha.state());
  if (upgrade) return upgrade;
  throw new Problem("conflict", "No upgrade is under way: pgraft ctl upgrade status shows the last one");
}

/** The routes of a major upgrade (R44). They only propose: the leader and the agents do the rest. */
export function upgradeRoutes(shared: Ha, raiseLevel: RaiseLevel, whyWalWaits: () => string | null): Route[] {
  const { node } = shared;
  const count = new Question(node, "count_commits", async (fromLsn: Lsn) => {
    const counted = await shared.requireInstance().wal.countDiscardedWal(fromLsn);
    return counted?.commits ?? null;
  }, { timeoutMs: COUNT_TIMEOUT_MS });

  const wayBack = new Question(
    node,
    "way_back",
    (systemId: string | null) => shared.requireLocal().upgrade.whyNoWayBack(systemId),
    { timeoutMs: COUNT_TIMEOUT_MS },
  );

  async function countNewCommits(ha: Ha): Promise<number | null> {
    const state = ha.state();
    const [id, fromLsn] = [currentPrimary(state)?.id, state.grants[1]?.startLsn];
    if (id === undefined || fromLsn === undefined) return null;
    const bytes = (ha.reports.report(id)?.primary?.flushLsn ?? Infinity) - fromLsn;
    return bytes > MAX_COUNTED_BYTES ? null : await count.ask(id, fromLsn).catch(() => null);
  }

  async function take(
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
      const why = activeUpgrade(state) ? null : whyNotSettled(state, ha.reports.observations(), null);
      if (why !== null) {
        throw new Problem("conflict", `${why}. An upgrade needs every member: try again when all is well`);
      }
      const waiting = whyWalWaits();
      if (waiting !== null) {
        throw new Problem(
          "conflict",
          `${waiting}. An upgrade would give up the WAL that waits: mend that first, or run pgraft ctl backup off`,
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
    "POST /v1/upgrade/level": ({ body }, { deadline }) => raiseLevel(deadline, body.dry_run),
    "POST /v1/upgrade/cancel": (_input, call) => take(call, { step: "fail", why: { kind: "cancelled" } }),
    "POST /v1/upgrade/finish": (_input, call) => take(call, { step: "finish" }),
    "POST /v1/upgrade/rollback": async ({ body }, call) => {
      const ha = await shared.confirmedFor(call);
      const upgrade = requireUpgrade(ha);
      const { kept, number } = upgrade;
      if (!kept) {
        throw new Problem("conflict", "No member keeps the old version: restore a backup from before the upgrade");
      }
      const why = await wayBack.ask(kept.id, upgrade.former?.systemId ?? null).catch(() => "it does not answer");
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
