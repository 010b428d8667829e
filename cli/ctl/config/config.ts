/**
 * `ctl config`: shows, changes, compares and rolls back the cluster-wide configuration.
 *
 * @module
 */
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { ConfigHeadJson, ConfigJson } from "../../../server/ha/schemas.ts";
import { HBA_PREFIX } from "../../../server/platform/config/setting_names.ts";
import {
  BACKUP_REPOSITORY_SETTING,
  isClusterSetting,
  SETTABLE_NAMES,
} from "../../../server/platform/config/shared_settings.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { readNamedText } from "../../framework/input.ts";
import {
  flagOption,
  listOption,
  optionalArgument,
  requiredArgument,
  restArguments,
  valueOption,
} from "../../framework/options.ts";
import { escapeLine, quoteInput } from "../../framework/text.ts";
import { FILE_TYPE, textType, wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, waitTimeoutOption, YES_OPTION } from "../options.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { formatCell } from "../table.ts";
import {
  archiveWarnings,
  configChangeBody,
  diffSettings,
  fetchConfig,
  formatConfigChange,
  listSettings,
  printConfigOutcome,
  submitConfigChange,
} from "./changes.ts";
import { editConfig, replaceConfig } from "./edit.ts";
import { formatConfigSections, parseConfigSections } from "./sections.ts";

const VERSION_TYPE = wholeNumberType("VERSION", 1, Number.MAX_SAFE_INTEGER);
const NAME_TYPE = textType("NAME");
const TEXT_TYPE = textType("TEXT");

const CHANGE_OPTIONS = {
  comment: valueOption(TEXT_TYPE, "The reason for the change, recorded in the history"),
  expect: valueOption(VERSION_TYPE, "Fail unless this is the current version"),
  dryRun: CONFIRM_OPTIONS.dryRun,
  timeout: waitTimeoutOption(1),
};

function formatSetting([name, text]: [string, string]): string {
  return escapeLine(`${name} = ${text}`);
}

function formatVersionHeader(config: ConfigHeadJson): string {
  const { at_ms: atMs, comment } = config;
  const note = comment === "" ? "" : `: ${comment}`;
  return escapeLine(
    `Version ${config.version}, ${new Date(atMs).toISOString()}, by ${formatCell(config.author)}${note}`,
  );
}

/** Describes the members that have not fully applied the current version. */
function memberLines(session: CtlSession, config: ConfigJson): string[] {
  const lines: string[] = [];
  for (const { id, fault, version, pending_restart: needRestart, pending_primary: needPrimary } of config.members) {
    const name = session.nameOf(id);
    if (version !== config.version) lines.push(`${name} has version ${version} so far`);
    if (needRestart.length > 0) lines.push(`${name} waits for a restart: ${needRestart.join(", ")}`);
    if (needPrimary.length > 0) {
      lines.push(`${name} can lower these only after the primary has lowered them: ${needPrimary.join(", ")}`);
    }
    if (fault !== null) lines.push(`${name}: ${fault}`);
  }
  return lines.map(escapeLine);
}

function readAssignment(text: string): [string, string] {
  const separator = text.indexOf("=");
  if (separator > 0) return [text.slice(0, separator).trim(), text.slice(separator + 1).trim()];
  throw usageFailure(
    `${quoteInput(text)} sets nothing; write NAME=VALUE`,
    "--unset NAME resets a parameter to PostgreSQL's default",
  );
}

export const CONFIG_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl config",
    heading: "Change settings",
    summary: "PostgreSQL's parameters and the cluster's settings",
    examples: { "pgraft ctl config show": "Show the current configuration" },
  },
  ctlCommand({
    path: "ctl config show",
    aliases: ["ctl show config"],
    summary: "Show PostgreSQL's parameters and the cluster's settings, the same for all members",
    about: [
      "The values in the configuration files apply only at bootstrap.",
    ],
    examples: {
      "pgraft ctl config show": "Show the current configuration",
      "pgraft ctl config show 3": "Show version 3",
    },
    args: { version: optionalArgument(VERSION_TYPE, "An earlier version") },
    run: async ({ args: { version } }, session) => {
      const config = await fetchConfig(session, version);
      const lines = listSettings(config).map(formatSetting);
      if (lines.length === 0) lines.push("Nothing is set");
      if (version === null) lines.push(...memberLines(session, config));
      await session.print(config, [formatVersionHeader(config), ...lines]);
    },
  }),
  ctlCommand({
    path: "ctl config get",
    summary: "Show a parameter of PostgreSQL, or a setting of the cluster, as it is set for all members",
    examples: { "pgraft ctl config get work_mem": "Print the value of work_mem" },
    args: { name: requiredArgument(NAME_TYPE, "The parameter or setting") },
    run: async ({ args: { name } }, session) => {
      const key = name.startsWith(HBA_PREFIX) ? name : name.toLowerCase();
      const config = await fetchConfig(session, null);
      const value = new Map(listSettings(config)).get(key);
      if (value === undefined) {
        const fallback = isClusterSetting(key)
          ? "the value in each node's file applies"
          : "PostgreSQL's default applies";
        throw commandFailure(`${quoteInput(key)} is not set; ${fallback}`);
      }
      await session.print({ name: key, value }, escapeLine(value));
    },
  }),
  ctlCommand({
    path: "ctl config set",
    summary: "Set PostgreSQL's parameters, pg_hba rules and pgraft's settings for all nodes",
    about: [
      `The settings of pgraft are ${SETTABLE_NAMES.join(", ")}. ` +
      "They apply without a restart, and win over the nodes' files.",
      "hba.NAME is a pg_hba rule. A new rule goes last; hba_order=NAME,... moves the named rules to the top.",
      "Every member tries the values first. The command returns when they are in force, and says if a restart is needed.",
    ],
    examples: {
      "pgraft ctl config set work_mem=64MB log_min_duration_statement=1s": "Set two parameters in one version",
      "pgraft ctl config set synchronous_mode=strict": "Block commits while no standby is available",
      "pgraft ctl config set hba.office='host shop app 10.0.0.0/8 scram-sha-256'":
        "Add or change a pg_hba rule on all nodes",
      "pgraft ctl config set --unset work_mem": "Reset work_mem to PostgreSQL's default",
    },
    options: {
      ...CHANGE_OPTIONS,
      yes: YES_OPTION,
      unset: listOption(NAME_TYPE, "Reset a parameter to PostgreSQL's default", { fallback: "none" }),
    },
    args: { parameters: restArguments("NAME=VALUE", "The parameters, rules or settings to set") },
    run: async ({ options, args }, session) => {
      const assignments = [
        ...args.parameters.map(readAssignment),
        ...options.unset.map((name): [string, null] => [name, null]),
      ];
      if (assignments.length === 0) throw usageFailure("Nothing is to be set", "Write NAME=VALUE, or --unset NAME");

      const effects = options.dryRun
        ? []
        : await archiveWarnings(session, new Map(assignments).get(BACKUP_REPOSITORY_SETTING));
      if (effects.length > 0) await session.mayProceed(options, effects);
      return await submitConfigChange(session, "POST /v1/config", configChangeBody(assignments), options);
    },
  }),
  ctlCommand({
    path: "ctl config adopt",
    summary: "Take what ALTER SYSTEM has set on any member over for the whole cluster",
    about: ["Where members differ, the primary's value counts. The lines are then removed from postgresql.auto.conf."],
    examples: { "pgraft ctl config adopt": "Show the values, ask, and set them for all members" },
    options: {
      discard: flagOption("Remove the lines without taking them over"),
      ...CONFIRM_OPTIONS,
      timeout: waitTimeoutOption(1),
    },
    run: async ({ options }, session) => {
      const send = ({ isDryRun }: { isDryRun: boolean }): Promise<ResponseFrom<"POST /v1/config/adopt">> =>
        session.client.call("POST /v1/config/adopt", {
          body: { discard: options.discard, author: currentAuthor(session), dry_run: isDryRun },
        }, "pgraft ctl config history");

      const preview = await send({ isDryRun: true });
      const isAdopted = (name: string): boolean =>
        options.discard || name in preview.parameters || preview.changes.some((change) => change.name === name);
      const lines = Object.entries(preview.altered).map(([name, text]) =>
        formatSetting([name, text]) + (isAdopted(name) ? "" : " (only removed, because pgraft owns it)")
      );
      if (lines.length === 0) {
        return await session.printSuccess(preview, "ALTER SYSTEM has set nothing on the members that are up");
      }

      const what = options.discard ? "These are undone:" : "These are set for all members:";
      if (!await session.mayProceed(options, [what, ...lines])) return;

      const response = await send({ isDryRun: false });
      if (response.changes.length > 0) return await printConfigOutcome(session, response);
      const failed = (response.missing ?? []).map(({ member, why }) => escapeLine(`Not undone on ${member}. ${why}`));
      const where = failed.length > 0 ? " on the other members" : "";
      await session.printSuccess(response, [
        `The cluster's values count again${where}`,
        ...failed,
        ...memberLines(session, response),
      ]);
    },
  }),
  ctlCommand({
    path: "ctl config validate",
    summary: "Check that every member's PostgreSQL has accepted the configuration",
    about: ["Each change is validated before it is stored. A node's own file is checked by pgraft serve --check."],
    examples: { "pgraft ctl config validate": "Exit with 1 if a member is behind or refuses it" },
    run: async (_call, session) => {
      const { version, members } = await fetchConfig(session, null);
      const problems = members.filter((member) => member.fault !== null || member.version !== version).map((member) =>
        `${session.nameOf(member.id)}: ${member.fault ?? `has version ${member.version}, not ${version}`}`
      );
      await session.print(
        { version, problems },
        problems.map(escapeLine).join("\n") || `All members have accepted version ${version}`,
      );
      return problems.length === 0 ? EXIT.ok : EXIT.failure;
    },
  }),
  ctlCommand({
    path: "ctl config edit",
    summary: "Change the configuration in an editor, or replace it by a file",
    about: [
      "It shows what would change, and asks. A parameter or rule whose line is missing is removed. " +
      "If somebody else changes the configuration meanwhile, the command fails.",
    ],
    examples: {
      "pgraft ctl config edit": "Open it in VISUAL or EDITOR",
      "pgraft ctl config edit --replace cluster.conf --dry-run": "Compare it with a file from pgraft ctl config export",
    },
    options: {
      replace: valueOption(FILE_TYPE, "Take this file instead of an editor; - for standard input"),
      dryRun: flagOption("Only show what differs", { short: "n" }),
      comment: valueOption(textType("TEXT"), "The reason, for the history"),
      yes: YES_OPTION,
    },
    run: async ({ options }, session) => {
      const { io } = session;
      const { replace } = options;
      const config = await fetchConfig(session, null);
      if (replace === null) return await editConfig(session, config, options);
      const text = replace === "-" ? new TextDecoder().decode(await io.readInput()) : await readNamedText(io, replace);
      return await replaceConfig(session, config, parseConfigSections(text), options);
    },
  }),
  ctlCommand({
    path: "ctl config diff",
    summary: "Show what differs between two versions of the configuration",
    examples: {
      "pgraft ctl config diff 3": "Compare version 3 with the current version",
      "pgraft ctl config diff 3 5": "Compare versions 3 and 5",
    },
    args: {
      from: requiredArgument(VERSION_TYPE, "The earlier version"),
      to: optionalArgument(VERSION_TYPE, "The later version; by default the current one"),
    },
    run: async ({ args: { from, to } }, session) => {
      const before = new Map(listSettings(await fetchConfig(session, from)));
      const after = new Map(listSettings(await fetchConfig(session, to)));
      const changes = diffSettings(before, after);
      const text = changes.length === 0 ? "Nothing differs" : changes.map(formatConfigChange).join("\n");
      await session.print({ changes }, text);
    },
  }),
  ctlCommand({
    path: "ctl config history",
    summary: "Show the versions of the configuration, newest first",
    examples: { "pgraft ctl config history": "List the changes with their authors and times" },
    run: async (_call, session) => {
      const response = await session.client.call("GET /v1/config/history");
      const lines: string[] = [];
      for (const version of response.versions) {
        lines.push(formatVersionHeader(version));
        for (const change of version.changes ?? []) lines.push(`  ${formatConfigChange(change)}`);
      }
      await session.print(response, lines);
    },
  }),
  ctlCommand({
    path: "ctl config rollback",
    summary: "Restore an earlier version of the configuration",
    about: [
      "A rollback adds a new version to the history. It leaves backup.target, backup.s3_*, backup.encrypt and " +
      "backup.keep_* as they are, so that it never moves the archive or lets backups expire.",
    ],
    examples: { "pgraft ctl config rollback 3": "Restore version 3" },
    options: CHANGE_OPTIONS,
    args: { version: requiredArgument(VERSION_TYPE, "The version to go back to") },
    run: ({ options, args: { version } }, session) =>
      submitConfigChange(session, "POST /v1/config/rollback", { version }, options),
  }),
  ctlCommand({
    path: "ctl config export",
    summary: "Print the cluster's configuration as sections of pgraft.conf",
    about: ["Another tool's backup does not contain it. Keep it beside the backup, to bootstrap a new cluster with."],
    examples: { "pgraft ctl config export": "Print settings, parameters and pg_hba rules" },
    run: async (_call, session) => {
      const config = await fetchConfig(session, null);
      await session.print(config, formatConfigSections(config));
    },
  }),
];
