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
    "The new major version of PostgreSQL, or the directory of its programs on every member",
  ),
  keepOld: flagOption("Keep a standby on the old version until pgraft ctl upgrade finish, as a way back"),
  maxPause: optionWithDefault(
    secondsType("TIME", 1000, DAY_MS),
    "5min",
    "How long clients may wait before the old version comes back",
  ),
  set: {
    ...listOption(SETTING, "A parameter that only the new version knows; can be repeated", { fallback: "none" }),
    // Unlike other lists, this one is not split at commas, because a value may contain them.
    read: (texts: readonly (string | null)[], name: string) => texts.map((text) => parseValue(SETTING, text, name)),
  },
  check: flagOption("Instead, show each node's versions, and whether the next may be restarted"),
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
  };
  if (options.dryRun || !options.yes) {
    const rehearsal = await runUpgrade(session, { ...body, dry_run: true });
    const duration = formatElapsed(rehearsal.rehearsal_ms);
    const expectedPause = formatElapsed(rehearsal.expected_pause_ms);
    const lines = [
      `PostgreSQL ${rehearsal.from} becomes ${rehearsal.to}. ` +
      `pg_upgrade took ${duration}, so expect clients to wait about ${expectedPause}.`,
      ...await sessionImpactLines(session, { keepsUnlogged: true }),
      ...rehearsal.notes,
    ];
    if (!options.keepOld) {
      lines.push("Once the new version takes clients, only a backup leads back; --keep-old keeps a way back.");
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
    return await session.printSuccess(planned, `Feature level ${from} is the newest that the members have`);
  }

  const warning = [
    `The feature level rises from ${from} to ${to}. The old version of pgraft can't be put back then.`,
  ];
  if (!await session.mayProceed(options, warning)) return;
  const response = await session.client.call("POST /v1/upgrade/level", { body: {} }, "pgraft ctl upgrade --check");
  await session.printSuccess(response, `The cluster is at feature level ${response.to}`);
}

/** Removes the old version's files, after which no rollback is possible. */
async function finishUpgrade(session: CtlSession, options: ConfirmFlags): Outcome {
  const warning = ["All members go over to the new version, and remove the old one's files."];
  if (!await session.mayProceed(options, warning)) return;
  const response = await session.client.call("POST /v1/upgrade/finish", {}, UPGRADE_STATUS_LINE);
  const isDone = response.upgrade?.stage === "finished";
  await session.printSuccess(
    response,
    isDone
      ? "The upgrade is finished"
      : "No member keeps the old version any more. Run this again when the primary is open",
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
      ? "The new version has taken no commit yet."
      : `ALL COMMITS SINCE ${formatUtc(sinceMs)} ARE DISCARDED${count}.`,
    "All sessions end. The other members set their data aside and clone, and writes wait for the first clone.",
  ];
  if (!await session.mayProceed(options, lines)) return;

  const response = await session.client.call("POST /v1/upgrade/rollback", { body: {} }, UPGRADE_STATUS_LINE);
  // With --yes there was no prompt to show what is discarded.
  const unseenWarnings = options.yes ? lines : [];
  await session.printSuccess(response, [
    ...unseenWarnings,
    "The cluster goes back; pgraft ctl health --wait says when it is whole",
  ]);
}

export const UPGRADE_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl upgrade",
    summary: "Upgrade PostgreSQL to a new major version",
    about: [
      "It rehearses on a copy of the schema first. No data is copied, so the pause does not grow with its size. Until the " +
      "upgrade is committed, any failure brings the old version back. The cluster goes on with it if ctl ends.",
      "--check is for new releases of pgraft and minor versions, which you install node by node. It names the next node, and exits with 1 until the cluster can spare any node.",
    ],
    examples: {
      "pgraft ctl upgrade --to 18 --dry-run": "See how long it would take, and what stands in its way",
      "pgraft ctl upgrade --to 18": "Upgrade",
      "pgraft ctl upgrade --check": "Before each node of a minor upgrade",
    },
    options: OPTIONS,
    run: ({ options }, session) => {
      const { check, to } = options;
      if (check && to === null) return checkUpgrade(session);
      if (!check && to !== null) return upgradeMajor(session, options, to);
      throw usageFailure("Give --to for a major upgrade, or --check for one node by node");
    },
  }),
  ctlCommand({
    path: "ctl upgrade level",
    summary: "Turn on what a new version of pgraft brings, and give up the way back to the old one",
    about: ["It raises the cluster's feature level. Every member must answer, and run the new version."],
    examples: { "pgraft ctl upgrade level": "When you trust the new version of pgraft" },
    options: CONFIRM_OPTIONS,
    run: ({ options }, session) => raiseFeatureLevel(session, options),
  }),
  ctlCommand({
    path: "ctl upgrade status",
    summary: "Show the steps of the latest major upgrade, with their times",
    examples: { [UPGRADE_STATUS_LINE]: "See how far it is" },
    run: async (_call, session) => await printUpgradeStatus(session, await session.client.call("GET /v1/upgrade")),
  }),
  ctlCommand({
    path: "ctl upgrade cancel",
    summary: "Give up a major upgrade that is not committed yet",
    examples: { "pgraft ctl upgrade cancel": "Stay on the old version" },
    run: async (_call, session) =>
      await printUpgradeStatus(session, await session.client.call("POST /v1/upgrade/cancel", {}, UPGRADE_STATUS_LINE)),
  }),
  ctlCommand({
    path: "ctl upgrade finish",
    summary: "Remove the old version's files, and give up the way back",
    examples: { "pgraft ctl upgrade finish": "When you trust the new version" },
    options: CONFIRM_OPTIONS,
    run: ({ options }, session) => finishUpgrade(session, options),
  }),
  ctlCommand({
    path: "ctl upgrade rollback",
    summary: "Return to the standby that --keep-old has kept, and discard all commits since the upgrade",
    examples: { "pgraft ctl upgrade rollback --dry-run": "See what would be discarded" },
    options: CONFIRM_OPTIONS,
    run: ({ options }, session) => rollBackUpgrade(session, options),
  }),
];
