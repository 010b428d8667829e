/**
 * Health rules for a major upgrade, from its start until the operator finishes it or rolls it back.
 *
 * @module
 */
import { ANALYSIS_ADVICE, describeLastEvent } from "../../../ha/history_messages.ts";
import type { Facts } from "../facts.ts";
import type { Drafts, Rule } from "../rule.ts";
import { FINISH_UPGRADE } from "../suggested_commands.ts";

const UPGRADE_STATUS = "pgraft ctl upgrade status";

export const UPGRADE_RULES: readonly Rule[] = [
  { check: "changes", cluster: checkPlannerStatistics },
  { check: "changes", cluster: checkUpgradeProgress },
];

/** Reports that `ANALYZE` has failed after the upgrade, and no retry has succeeded yet. */
function* checkPlannerStatistics({ upgrade }: Facts): Drafts {
  if (!upgrade?.failedAnalyses || upgrade.isAnalyzed) return;
  yield {
    severity: "warning",
    code: "upgrade_statistics",
    title: "ANALYZE failed after the upgrade",
    text: ANALYSIS_ADVICE,
    command: UPGRADE_STATUS,
  };
}

function* checkUpgradeProgress({ upgrade, nameOf }: Facts): Drafts {
  if (!upgrade) return;

  const isNewVersionServing = upgrade.stage === "open";
  if (!isNewVersionServing) {
    yield {
      severity: "notice",
      code: "upgrade",
      title: upgrade.isDryRun ? "a major upgrade dry run is in progress" : "a major upgrade is in progress",
      text: describeLastEvent(upgrade, nameOf),
      command: UPGRADE_STATUS,
    };
    return;
  }

  // A standby that stays on the old version for a rollback has its own finding, which suggests the same command.
  const rollbackStandby = upgrade.kept;
  if (rollbackStandby) return;

  yield {
    severity: "notice",
    code: "upgrade_files",
    title: `the data files of PostgreSQL ${upgrade.formerMajor} are still on disk`,
    text: "Dropping or rewriting a table does not free its disk space until you finish the upgrade",
    command: FINISH_UPGRADE,
  };
}
