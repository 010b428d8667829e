/**
 * The routes that start, cancel, finish and roll back a major upgrade. Each checks its preconditions and commits
 * one command. The leader and the agents do the work, so an upgrade continues if the caller disconnects.
 *
 * One Raft entry commits an upgrade. Until then it can be cancelled. Afterwards, the old data directories are unusable,
 * because `pg_upgrade --link` shares their files with the new ones. A rollback therefore needs a standby that was kept
 * on the old version (docs/internals/rules.md, R44).
 *
 * @module
 */
import { activeUpgrade, type Upgrade, type UpgradeFailure } from "../../pg/cluster/mod.ts";
import { formatConfigAuthor } from "../cluster_config/routes.ts";
import type { RaiseLevel } from "../ha/feature_level.ts";
import { type Ha, proposeRequest } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import { whyNotSettled } from "../status/preflight.ts";
import { RollbackChecks } from "./rollback.ts";
import { UPGRADE_API, type UpgradeJson } from "./schemas.ts";
import { beganAtMs, upgradeToJson } from "./status.ts";

function requireUpgrade(ha: Ha): Upgrade {
  const upgrade = activeUpgrade(ha.state());
  if (upgrade) return upgrade;
  throw new Problem("conflict", "No upgrade is in progress. Run pgraft ctl upgrade status to see the last upgrade");
}

/**
 * Returns the upgrade routes.
 *
 * @param shared The node's view of the cluster. A route that changes the upgrade first derives an up-to-date view.
 * @param raiseLevel Raises pgraft's own feature level, which is independent of PostgreSQL's version.
 * @param whyArchivingLags Returns why WAL is not archived yet, or null if there is no backlog.
 */
export function upgradeRoutes(shared: Ha, raiseLevel: RaiseLevel, whyArchivingLags: () => string | null): Route[] {
  const rollbackChecks = new RollbackChecks(shared);

  /** Finishes or cancels the active upgrade. The command carries its number, so it cannot affect a later one. */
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
      requireReadyForUpgrade(ha, whyArchivingLags);

      const request = {
        to: parseTargetVersion(body.to),
        isDryRun: body.dry_run,
        keepsOld: body.keep_old,
        maxPauseMs: body.max_pause_ms,
        settings: body.settings,
        trustedOwners: body.trusted_owners,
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
      const { number } = upgrade;
      await rollbackChecks.requireUsableStandby(upgrade);

      // Count before the rollback is proposed, while the primary of the new version still runs.
      const discarded = { since_ms: beganAtMs(upgrade, "open"), commits: await rollbackChecks.countNewCommits() };
      if (!body.dry_run) await proposeRequest(ha, { type: "upgrade", step: "rollback", number, atMs: Date.now() });
      return discarded;
    },
  });
}

/** Throws unless every node is in service, and archiving has caught up. */
function requireReadyForUpgrade(ha: Ha, whyArchivingLags: () => string | null): void {
  const state = ha.state();
  // If an upgrade is active already, the reducer refuses the command with a more precise reason.
  const why = activeUpgrade(state) ? null : whyNotSettled(state, ha.reports.observations(), null);
  if (why !== null) {
    throw new Problem("conflict", `${why}. An upgrade requires all nodes. Retry when the cluster is healthy`);
  }

  const backlog = whyArchivingLags();
  if (backlog !== null) {
    throw new Problem(
      "conflict",
      `${backlog}. An upgrade would discard the unarchived WAL. Fix archiving first, or run pgraft ctl backup off`,
    );
  }
}

/** Parses a major version, or the absolute path of its binaries. */
function parseTargetVersion(text: string): Upgrade["to"] {
  return text.startsWith("/") ? { major: null, binDir: text } : { major: Number(text), binDir: null };
}
