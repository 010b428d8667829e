/**
 * `ctl upgrade` and its subcommands. The cluster runs a major upgrade (see `server/upgrade`); these commands start
 * it, follow its steps, and finish it or roll it back.
 *
 * @module
 */
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import {
  flagOption,
  listOption,
  optionWithDefault,
  parseValue,
  valueOption,
  type Values,
} from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { DAY_MS, secondsType, textType, valueType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { formatElapsed, formatUtc } from "../table.ts";
import { sessionImpactLines } from "./session_impact.ts";
import { checkUpgrade } from "./upgrade_check.ts";
import { printUpgradeStatus, runUpgrade, UPGRADE_STATUS_LINE, upgradeSummaryLines } from "./upgrade_progress.ts";

const SETTING = valueType("NAME=VALUE", "NAME=VALUE", (text) => /^(\w+)=(.*)$/.exec(text)?.slice(1));

const OPTIONS = {
  to: valueOption(
    textType("VERSION"),
    "The new PostgreSQL major version, or the directory of its binaries on every node",
  ),
  keepOld: flagOption("Keep a standby on the old version for rollback, until pgraft ctl upgrade finish"),
  maxPause: optionWithDefault(
    secondsType("TIME", 1000, DAY_MS),
    "5min",
    "Abort the upgrade if clients are blocked for longer than this",
  ),
  set: {
    ...listOption(SETTING, "Set a parameter that exists only in the new version; can be repeated", {
      fallback: "none",
    }),
    // Unlike other lists, this one is not split at commas, because a value may contain them.
    read: (texts: readonly (string | null)[], name: string) => texts.map((text) => parseValue(SETTING, text, name)),
  },
  trustOwner: listOption(
    textType("ROLE"),
    "Let pg_upgrade run this role's functions and domain constraints as a superuser; can be repeated",
    { fallback: "none" },
  ),
  check: flagOption("Only show each node's versions, and whether the next node can be restarted"),
  ...CONFIRM_OPTIONS,
  timeout: waitTimeoutOption(120),
};

/**
 * Upgrades to another major version. A rehearsal, which runs pg_upgrade on a copy of the schema, first provides the
 * figures for the prompt or the dry run.
 */
async function upgradeMajor(session: CtlSession, options: Values<typeof OPTIONS>, to: string): Outcome {
  const body = {
    to,
    keep_old: options.keepOld,
    max_pause_ms: options.maxPause,
    settings: Object.fromEntries(options.set),
    trusted_owners: [...options.trustOwner],
  };
  if (options.dryRun || !options.yes) {
    const rehearsal = await runUpgrade(session, { ...body, dry_run: true });
    const duration = formatElapsed(rehearsal.rehearsal_ms);
    const expectedPause = formatElapsed(rehearsal.expected_pause_ms);
    const lines = [
      `PostgreSQL ${rehearsal.from} will be upgraded to ${rehearsal.to}. A trial run of pg_upgrade took ` +
      `${duration}, so expect clients to wait about ${expectedPause}.`,
      ...await sessionImpactLines(session, { keepsUnlogged: true }),
      ...rehearsal.notes,
    ];
    if (!options.keepOld) {
      lines.push(
        "Without --keep-old, a rollback requires restoring a backup once the new version accepts connections.",
      );
    }
    if (!await session.mayProceed(options, lines)) return;
  }

  const done = await runUpgrade(session, body);
  await session.printSuccess(done, upgradeSummaryLines(session, done).map(escapeLine));
}

/** Raises the feature level, which enables the features that every member's version of pgraft now supports. */
async function raiseFeatureLevel(session: CtlSession, options: ConfirmFlags): Outcome {
  const planned = await session.client.call("POST /v1/upgrade/level", { body: { dry_run: true } });
  const { from, to } = planned;
  if (from === to) {
    return await session.printSuccess(planned, `Feature level ${from} is already the highest that all nodes support`);
  }

  const warning = [
    `The feature level will be raised from ${from} to ${to}. pgraft cannot be downgraded afterward.`,
  ];
  if (!await session.mayProceed(options, warning)) return;
  const response = await session.client.call("POST /v1/upgrade/level", { body: {} }, "pgraft ctl upgrade --check");
  await session.printSuccess(response, `The cluster is at feature level ${response.to}`);
}

/** Removes the old version's files, after which no rollback is possible. */
async function finishUpgrade(session: CtlSession, options: ConfirmFlags): Outcome {
  const warning = ["All nodes will switch to the new version and delete the old version's files."];
  if (!await session.mayProceed(options, warning)) return;
  const response = await session.client.call("POST /v1/upgrade/finish", {}, UPGRADE_STATUS_LINE);
  const isDone = response.upgrade?.stage === "finished";
  await session.printSuccess(
    response,
    isDone ? "The upgrade is finished" : "Rollback is no longer possible. " +
      "To finish the upgrade, run this command again when the primary accepts connections",
  );
}

/** Returns to the standby that was kept on the old version. All commits since the upgrade are lost. */
async function rollBackUpgrade(session: CtlSession, options: ConfirmFlags): Outcome {
  const { since_ms: sinceMs, commits } = await session.client.call("POST /v1/upgrade/rollback", {
    body: { dry_run: true },
  });
  const count = commits === null ? "" : `: ${commits} so far`;
  const lines = [
    sinceMs === null
      ? "No transactions have been committed on the new version yet."
      : `ALL COMMITS SINCE ${formatUtc(sinceMs)} WILL BE DISCARDED${count}.`,
    "All sessions will be terminated. The other nodes will move their data directories aside and be cloned " +
    "again. Writes will wait until the first clone is complete.",
  ];
  if (!await session.mayProceed(options, lines)) return;

  const response = await session.client.call("POST /v1/upgrade/rollback", { body: {} }, UPGRADE_STATUS_LINE);
  // With --yes there was no prompt to show what is discarded.
  const unseenWarnings = options.yes ? lines : [];
  await session.printSuccess(response, [
    ...unseenWarnings,
    "Rollback started. Run pgraft ctl health --wait to wait for completion",
  ]);
}

export const UPGRADE_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl upgrade",
    summary: "Upgrade PostgreSQL to a new major version",
    about: [
      "The upgrade starts with a trial run on a copy of the schema. No data is copied, so the downtime does not " +
      "depend on the data size. Until the upgrade is committed, any failure returns the cluster to the old " +
      "version. The upgrade continues if this command is interrupted.",
      "Use --check during a rolling upgrade of pgraft or of the PostgreSQL minor version. It shows which node to " +
      "upgrade next, and exits with code 1 until any one node can safely be restarted.",
    ],
    examples: {
      "pgraft ctl upgrade --to 18 --dry-run": "Estimate the downtime and list any blockers",
      "pgraft ctl upgrade --to 18": "Upgrade to PostgreSQL 18",
      "pgraft ctl upgrade --check": "Check before each node of a rolling upgrade",
    },
    options: OPTIONS,
    run: ({ options }, session) => {
      const { check, to } = options;
      if (check && to === null) return checkUpgrade(session);
      if (!check && to !== null) return upgradeMajor(session, options, to);
      throw usageFailure("Specify either --to for a major upgrade or --check for a rolling upgrade");
    },
  }),
  ctlCommand({
    path: "ctl upgrade level",
    summary: "Enable the features of a new pgraft version; prevents a downgrade",
    about: ["Raises the cluster's feature level. All nodes must be reachable and run the new version."],
    examples: { "pgraft ctl upgrade level": "Raise the feature level after verifying the new version" },
    options: CONFIRM_OPTIONS,
    run: ({ options }, session) => raiseFeatureLevel(session, options),
  }),
  ctlCommand({
    path: "ctl upgrade status",
    summary: "Show the steps of the latest major upgrade, with their times",
    examples: { [UPGRADE_STATUS_LINE]: "Show the progress of the upgrade" },
    run: async (_call, session) => await printUpgradeStatus(session, await session.client.call("GET /v1/upgrade")),
  }),
  ctlCommand({
    path: "ctl upgrade cancel",
    summary: "Cancel a major upgrade that is not yet committed",
    examples: { "pgraft ctl upgrade cancel": "Stay on the old version" },
    run: async (_call, session) =>
      await printUpgradeStatus(session, await session.client.call("POST /v1/upgrade/cancel", {}, UPGRADE_STATUS_LINE)),
  }),
  ctlCommand({
    path: "ctl upgrade finish",
    summary: "Delete the old version's files; prevents a rollback",
    examples: { "pgraft ctl upgrade finish": "Finish the upgrade after verifying the new version" },
    options: CONFIRM_OPTIONS,
    run: ({ options }, session) => finishUpgrade(session, options),
  }),
  ctlCommand({
    path: "ctl upgrade rollback",
    summary: "Roll back a --keep-old upgrade, discarding all commits made since",
    examples: { "pgraft ctl upgrade rollback --dry-run": "See what would be discarded" },
    options: CONFIRM_OPTIONS,
    run: ({ options }, session) => rollBackUpgrade(session, options),
  }),
];
