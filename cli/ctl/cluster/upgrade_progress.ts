/**
 * Starts a major upgrade, and reports its steps and its outcome. The cluster runs it, so `ctl` only polls.
 *
 * ```text
 * preparing -> holding -> paused -> committed -> open -> finished or rolled_back
 * ```
 *
 * The stages up to `open`, in which the new version accepts clients, are automatic; the operator takes the last step.
 * An upgrade that is abandoned before `committed` ends as `failed`. A rehearsal (a dry run) ends as `rehearsed`.
 *
 * @module
 */
import type { BodyFor, ResponseFrom } from "../../../server/api/mod.ts";
import type { UpgradeJson } from "../../../server/upgrade/schemas.ts";
import type { Outcome } from "../../framework/command.ts";
import { commandFailure } from "../../framework/failure.ts";
import { escapeLines } from "../../framework/text.ts";
import { followOperation } from "../follow.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { formatElapsed, formatUtc } from "../table.ts";

export const UPGRADE_STATUS_LINE = "pgraft ctl upgrade status";

const RUNNING_STAGES: readonly UpgradeJson["stage"][] = ["preparing", "holding", "paused", "committed"];

/** Whether an upgrade is in a stage that the cluster leaves without an operator. */
export function isUpgradeRunning({ stage }: UpgradeJson): boolean {
  return RUNNING_STAGES.includes(stage);
}

/** Starts an upgrade or its rehearsal, and follows it. */
export async function runUpgrade(session: CtlSession, body: BodyFor<"POST /v1/upgrade">): Promise<UpgradeJson> {
  const { client } = session;
  const started = await client.call(
    "POST /v1/upgrade",
    { body: { ...body, author: currentAuthor(session) } },
    UPGRADE_STATUS_LINE,
  );
  return await followUpgrade(session, started.upgrade?.number);
}

/** Prints the steps of the upgrade with this number until its automatic part is over. Throws if it fails. */
export async function followUpgrade(session: CtlSession, number: number | undefined): Promise<UpgradeJson> {
  const { client } = session;
  let printedCount = 0;
  const ended = await followOperation(session, {
    name: "The upgrade",
    hint: `Check the progress with ${UPGRADE_STATUS_LINE}, or cancel with pgraft ctl upgrade cancel`,
    poll: async () => {
      const { upgrade } = await client.call("GET /v1/upgrade");
      // The contacted node may not have applied the start of the upgrade yet.
      if (!upgrade || upgrade.number !== number) return { state: "running" };

      // The last step of a failed upgrade is its reason, which goes into the error instead.
      const lines = stepLines(upgrade).slice(printedCount);
      if (upgrade.stage === "failed") lines.pop();
      for (const line of lines) await session.note(line);
      printedCount += lines.length;

      // Also wait while the new primary gathers the planner's statistics.
      const isDone = !upgrade.analyzing && !isUpgradeRunning(upgrade);
      return isDone ? { state: "done", result: upgrade } : { state: "running" };
    },
  });
  if (ended.stage !== "failed") return ended;

  const why = ended.steps.at(-1)?.text.split("\n") ?? [];
  throw commandFailure("The upgrade was aborted", ...why, ...upgradeSummaryLines(session, ended));
}

/** Prints the steps and the outcome of the latest upgrade or rehearsal. */
export async function printUpgradeStatus(session: CtlSession, body: ResponseFrom<"GET /v1/upgrade">): Outcome {
  const { upgrade } = body;
  if (!upgrade) return await session.print(body, "No major upgrade has been run");
  const to = upgrade.to ?? "a newer version";
  const what = `${upgrade.dry_run ? "Trial upgrade" : "Upgrade"} from ${upgrade.from} to ${to}`;
  const head = `${what}, started by ${upgrade.author} at ${formatUtc(upgrade.steps[0]?.at_ms ?? 0)}`;
  await session.print(body, [head, ...stepLines(upgrade), ...upgradeSummaryLines(session, upgrade)].map(escapeLines));
}

/** Formats each step with the time since the first. */
function stepLines({ steps }: UpgradeJson): string[] {
  const startMs = steps[0]?.at_ms ?? 0;
  return steps.map((step) => {
    const seconds = ((step.at_ms - startMs) / 1000).toFixed(1);
    return `${seconds.padStart(6)} s  ${step.text}`;
  });
}

/** Describes the outcome of an upgrade, and what the operator can do next. */
export function upgradeSummaryLines(
  session: CtlSession,
  upgrade: UpgradeJson,
): string[] {
  const { stage, from, to, notes } = upgrade;
  if (stage === "failed") return [`The cluster stays on PostgreSQL ${from}.`, ...notes];
  if (stage === "rolled_back") return [`The cluster was rolled back to PostgreSQL ${from}.`];

  // The pause is known only once the new version accepts clients. Until then there is no outcome to report.
  const pauseMs = upgrade.pause_ms;
  if (pauseMs === null) return [...notes];

  const lines = [`The cluster runs PostgreSQL ${to}. Clients waited ${formatElapsed(pauseMs)}.`, ...notes];
  const rollbackStandby = upgrade.rollback_node_id;
  if (rollbackStandby !== null) {
    lines.push(
      `${session.nameOf(rollbackStandby)} stays on PostgreSQL ${from} for pgraft ctl upgrade rollback, and ` +
        "cannot be a synchronous standby.",
    );
  }
  const awaitsFinish = stage === "open";
  if (awaitsFinish) {
    lines.push("After verifying the new version, run pgraft ctl upgrade finish to delete the old files.");
  }
  return lines;
}
