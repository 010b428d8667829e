/**
 * Converts the replicated state of a major upgrade to its API response.
 *
 * @module
 */
import { awaitsAnalysis, expectedPauseMs, type Upgrade, type UpgradeStage } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { describeUpgradeEvent, upgradeNotes } from "../ha/history_messages.ts";
import { CLUSTER } from "../ha/state.ts";
import type { UpgradeJson } from "./schemas.ts";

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
    rollback_node_id: kept?.id ?? null,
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

export function beganAtMs({ steps }: Upgrade, stage: UpgradeStage): number | null {
  return steps.find((step) => step.stage === stage)?.atMs ?? null;
}
