/**
 * The view of a major version upgrade, and the actions that start, cancel and finish one.
 *
 * @module
 */
/** @import { PageAction, PageView, ResponseFrom } from "./core/types.ts" */
import { call, requestTo } from "./core/api.js";
import { dataTable, factList, panel, warningText, withResponse } from "./core/components.js";
import { actionButton } from "./core/dialog.js";
import { durationText, shellQuote, timeText } from "./core/format.js";
import { describeSessionImpact } from "./impact.js";

/** @param {string} text Names that are separated by commas. */
function roleNames(text) {
  return text.split(",").map((name) => name.trim()).filter((name) => name !== "");
}

/**
 * Starts an upgrade or its dry run. If `last` was a successful dry run, its target version is prefilled.
 *
 * @param {ResponseFrom<"GET /v1/upgrade">["upgrade"]} last
 * @returns {PageAction}
 */
function upgradeAction(last) {
  const rehearsed = last?.stage === "rehearsed" ? last : null;
  return {
    title: "Upgrade PostgreSQL to a new major version",
    verb: "Start",
    permission: "administer",
    fields: [
      {
        name: "to",
        label: "Target version or binary directory",
        value: `${rehearsed?.to ?? ""}`,
        isRequired: true,
      },
      {
        name: "how",
        label: "Mode",
        options: [["--dry-run", "Dry run"], ["", "Upgrade"], ["--keep-old", "Upgrade and allow rollback"]],
      },
      { name: "owners", label: "Roles whose functions pg_upgrade may run as a superuser, separated by commas" },
    ],
    command({ to = "", how = "", owners = "" }) {
      const trustFlags = roleNames(owners).map((role) => `--trust-owner ${shellQuote(role)}`);
      return ["pgraft ctl upgrade --to", shellQuote(to.trim() || "VERSION"), ...trustFlags, how].join(" ").trim();
    },
    async plan({ to = "", how, owners = "" }) {
      const body = {
        to: to.trim(),
        dry_run: how === "--dry-run",
        keep_old: how === "--keep-old",
        trusted_owners: roleNames(owners),
      };
      const effects = [
        "Every node checks the new binaries, and the primary tests pg_upgrade on a copy of the schema. Writes continue.",
      ];
      if (!body.dry_run) {
        effects.push(
          "Then clients wait while pg_upgrade runs. The upgrade is rolled back on failure, or after 5 min of downtime.",
          body.keep_old
            ? "One standby stays on the old version until you finish. It cannot acknowledge commits or be promoted."
            : "Once the new version accepts connections, rollback requires restoring a backup.",
          ...await describeSessionImpact(),
        );
      }
      return {
        effects,
        run: () => call("POST /v1/upgrade", { body }).then(() => "Started. Progress is shown on this page."),
      };
    },
  };
}

/**
 * @param {"cancel" | "finish"} subcommand
 * @returns {PageAction}
 */
function endUpgradeAction(subcommand) {
  const effect = subcommand === "cancel"
    ? "The cluster stays on the old version, and no commit is lost."
    : "All nodes switch to the new version and delete the old data files. After that, rollback requires restoring a backup.";
  const title = subcommand === "cancel" ? "Cancel the upgrade" : "Finish the upgrade";
  return {
    title,
    verb: title,
    permission: "administer",
    command: () => `pgraft ctl upgrade ${subcommand}`,
    plan: () => ({ effects: [effect], run: () => call(`POST /v1/upgrade/${subcommand}`).then(() => effect) }),
  };
}

/**
 * Returns the button for the one action that the upgrade's stage allows, if any.
 *
 * @param {ResponseFrom<"GET /v1/upgrade">["upgrade"]} upgrade
 */
function upgradeButton(upgrade) {
  switch (upgrade?.stage) {
    case "preparing":
    case "holding":
    case "paused":
      return actionButton("Cancel…", endUpgradeAction("cancel"));
    case "committed":
      // It is too late to cancel, and the new primary is still starting.
      return null;
    case "open":
      return actionButton("Finish…", endUpgradeAction("finish"));
    default:
      // There has been no upgrade, or the last one has ended.
      return actionButton("Upgrade…", upgradeAction(upgrade));
  }
}

/** @param {ResponseFrom<"GET /v1/upgrade">} response */
function upgradePanel({ upgrade }) {
  const { stage = "", steps = [], notes = [] } = upgrade ?? {};
  const startMs = steps[0]?.at_ms ?? 0;
  return panel(
    "Major upgrade",
    upgradeButton(upgrade),
    upgrade && factList([
      [
        upgrade.dry_run ? "Dry run" : "Upgrade",
        `${upgrade.from} to ${upgrade.to ?? "?"}: ${stage.replace("_", " ")}`,
      ],
      ["Started", `${timeText(startMs)} by ${upgrade.author}`],
      ["pg_upgrade time in dry run", upgrade.rehearsal_ms && durationText(upgrade.rehearsal_ms)],
      ["Downtime", upgrade.pause_ms && durationText(upgrade.pause_ms)],
    ]),
    dataTable(
      ["Elapsed", "Step"],
      steps.map(({ at_ms, text }) => [durationText(at_ms - startMs), text]),
      "No upgrades yet.",
    ),
    notes.map((note) => warningText(note)),
  );
}

/** @type {PageView} */
export const UPGRADE_VIEW = {
  reads: () => [requestTo("GET /v1/upgrade")],
  render: () => withResponse("GET /v1/upgrade", upgradePanel),
};
