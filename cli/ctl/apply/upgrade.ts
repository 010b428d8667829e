/**
 * Plans the major upgrade that a manifest asks for with `upgrade_to`.
 *
 * @module
 */
import type { UpgradeJson } from "../../../server/upgrade/schemas.ts";
import { commandFailure } from "../../framework/failure.ts";
import { escapeLine } from "../../framework/text.ts";
import { followUpgrade, isUpgradeRunning, runUpgrade, upgradeSummaryLines } from "../cluster/upgrade_progress.ts";
import type { CtlSession } from "../session.ts";
import type { Manifest } from "./manifest.ts";
import { waitUntilServing } from "./members.ts";
import type { PlannedChange } from "./planned_change.ts";

/** Plans to start the upgrade, or to follow it if it is already running. Refuses to repeat one that was rolled back. */
export async function planUpgrade(session: CtlSession, manifest: Manifest): Promise<PlannedChange[]> {
  const to = manifest.upgrade_to;
  if (to === undefined) return [];
  const { members, primary } = await session.client.cluster();
  const primaryVersion = members.find(({ id }) => id === primary?.id)?.postgresql_version ?? "";
  // This is NaN while the primary's version is unknown. The upgrade is then planned, since it may have to be resumed.
  const from = parseInt(primaryVersion, 10);
  if (from >= to) return [];

  const { upgrade } = await session.client.call("GET /v1/upgrade");
  if (upgrade?.stage === "rolled_back" && upgrade.to === to) {
    throw commandFailure(
      `The upgrade to PostgreSQL ${to} was rolled back; remove upgrade_to from the file, or retry with pgraft ` +
        `ctl upgrade --to ${to}`,
    );
  }

  const upgradeOrResume = async (): Promise<UpgradeJson> => {
    // An earlier run may have been interrupted.
    const isRunning = upgrade?.to === to && !upgrade.dry_run && isUpgradeRunning(upgrade);
    if (isRunning) return await followUpgrade(session, upgrade.number);

    await waitUntilServing(session, members.map(({ name }) => name));
    return await runUpgrade(session, { to: String(to), trusted_owners: manifest.upgrade_trusted_owners ?? [] });
  };
  return [{
    lines: [`~ Upgrade to PostgreSQL ${to} (cannot be rolled back)`],
    run: async () => {
      const result = await upgradeOrResume();
      for (const line of upgradeSummaryLines(session, result)) await session.note(escapeLine(line));
    },
  }];
}
