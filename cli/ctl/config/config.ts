/**
 * `ctl config`: shows, changes, compares and rolls back the cluster-wide configuration.
 *
 * @module
 */
import { HBA_PREFIX } from "../../../server/platform/config/sections/hba.ts";
import {
  BACKUP_REPOSITORY_SETTING,
  isClusterSetting,
  SETTABLE_NAMES,
} from "../../../server/platform/config/shared_settings.ts";
import type { CliCommand } from "../../framework/command.ts";
import { commandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { listOption, optionalArgument, requiredArgument, restArguments, valueOption } from "../../framework/options.ts";
import { escapeLine, quoteInput } from "../../framework/text.ts";
import { textType, wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, waitTimeoutOption, YES_OPTION } from "../options.ts";
import { CONFIG_ADOPT_COMMAND } from "./alter_system.ts";
import { archiveWarnings, configChangeBody, fetchConfig, submitConfigChange } from "./changes.ts";
import { CONFIG_EDIT_COMMAND } from "./edit.ts";
import {
  diffSettings,
  formatConfigChange,
  formatSetting,
  formatVersionHeader,
  listSettings,
  pendingMemberLines,
} from "./format.ts";
import { formatConfigSections } from "./sections.ts";

const VERSION_TYPE = wholeNumberType("VERSION", 1, Number.MAX_SAFE_INTEGER);
const NAME_TYPE = textType("NAME");
const TEXT_TYPE = textType("TEXT");

const CHANGE_OPTIONS = {
  comment: valueOption(TEXT_TYPE, "The reason for the change, recorded in the history"),
  expect: valueOption(VERSION_TYPE, "Fail unless this is the current configuration version"),
  dryRun: CONFIRM_OPTIONS.dryRun,
  timeout: waitTimeoutOption(1),
};

/** Splits `NAME=VALUE` at the first equals sign, since the value may contain more. */
function readAssignment(text: string): [string, string] {
  const separator = text.indexOf("=");
  if (separator > 0) return [text.slice(0, separator).trim(), text.slice(separator + 1).trim()];
  throw usageFailure(
    `Invalid assignment ${quoteInput(text)}; expected NAME=VALUE`,
    "--unset NAME resets a parameter to PostgreSQL's default",
  );
}

export const CONFIG_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl config",
    summary: "Manage parameters, pg_hba rules and cluster settings",
    examples: { "pgraft ctl config show": "Show the current configuration" },
  },
  ctlCommand({
    path: "ctl config show",
    aliases: ["ctl show config"],
    summary: "Show the cluster-wide PostgreSQL parameters and pgraft settings",
    about: [
      "The values in the configuration files apply only at bootstrap.",
    ],
    examples: {
      "pgraft ctl config show": "Show the current configuration",
      "pgraft ctl config show 3": "Show version 3",
    },
    args: { version: optionalArgument(VERSION_TYPE, "An earlier version") },
    run: async ({ args }, session) => {
      const { version } = args;
      const config = await fetchConfig(session, version);
      const lines = listSettings(config).map(formatSetting);
      if (lines.length === 0) lines.push("No settings");
      if (version === null) lines.push(...pendingMemberLines(session, config));
      await session.print(config, [formatVersionHeader(config), ...lines]);
    },
  }),
  ctlCommand({
    path: "ctl config get",
    summary: "Show one cluster-wide parameter or setting",
    examples: { "pgraft ctl config get work_mem": "Print the value of work_mem" },
    args: { name: requiredArgument(NAME_TYPE, "The parameter or setting") },
    run: async ({ args }, session) => {
      const { name } = args;
      // The names of pg_hba rules are case-sensitive, unlike those of parameters.
      const key = name.startsWith(HBA_PREFIX) ? name : name.toLowerCase();
      const config = await fetchConfig(session, null);
      const value = new Map(listSettings(config)).get(key);
      if (value === undefined) {
        const fallback = isClusterSetting(key)
          ? "the value in each node's configuration file applies"
          : "PostgreSQL's default applies";
        throw commandFailure(`${quoteInput(key)} is not set; ${fallback}`);
      }
      await session.print({ name: key, value }, escapeLine(value));
    },
  }),
  ctlCommand({
    path: "ctl config set",
    summary: "Set parameters, pg_hba rules or pgraft settings on all nodes",
    about: [
      `The pgraft settings are ${SETTABLE_NAMES.join(", ")}. ` +
      "They apply without a restart, and override the nodes' configuration files.",
      "hba.NAME is a pg_hba rule. A new rule goes last; hba_order=NAME,... moves the named rules to the top.",
      "Every node validates the values first. The command waits until they are applied, and reports whether a " +
      "restart is required.",
    ],
    examples: {
      "pgraft ctl config set work_mem=64MB log_min_duration_statement=1s": "Set two parameters at once",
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
      if (assignments.length === 0) throw usageFailure("No settings specified", "Use NAME=VALUE, or --unset NAME");

      // Only a change that would end the current WAL archive needs a confirmation.
      if (!options.dryRun) {
        const warnings = await archiveWarnings(session, new Map(assignments).get(BACKUP_REPOSITORY_SETTING));
        if (warnings.length > 0) await session.confirm(options, warnings);
      }
      return await submitConfigChange(session, "POST /v1/config", configChangeBody(assignments), options);
    },
  }),
  CONFIG_ADOPT_COMMAND,
  ctlCommand({
    path: "ctl config validate",
    summary: "Check that PostgreSQL accepted the configuration on every node",
    about: [
      "Each change is validated before it is stored. Check a node's configuration file with pgraft serve --check.",
    ],
    examples: { "pgraft ctl config validate": "Exit with code 1 unless all nodes applied the configuration" },
    run: async (_call, session) => {
      const { version, members } = await fetchConfig(session, null);
      const problems: string[] = [];
      for (const member of members) {
        const name = session.nameOf(member.id);
        if (member.error !== null) problems.push(`${name}: ${member.error}`);
        else if (member.version !== version) {
          problems.push(`${name}: is on version ${member.version}, expected ${version}`);
        }
      }
      await session.print(
        { version, problems },
        problems.map(escapeLine).join("\n") || `All nodes have accepted configuration version ${version}`,
      );
      return problems.length === 0 ? EXIT.ok : EXIT.failure;
    },
  }),
  CONFIG_EDIT_COMMAND,
  ctlCommand({
    path: "ctl config diff",
    summary: "Compare two versions of the configuration",
    examples: {
      "pgraft ctl config diff 3": "Compare version 3 with the current version",
      "pgraft ctl config diff 3 5": "Compare versions 3 and 5",
    },
    args: {
      from: requiredArgument(VERSION_TYPE, "The earlier configuration version"),
      to: optionalArgument(VERSION_TYPE, "The later version; by default the current one"),
    },
    run: async ({ args }, session) => {
      const { from, to } = args;
      const before = new Map(listSettings(await fetchConfig(session, from)));
      const after = new Map(listSettings(await fetchConfig(session, to)));
      const changes = diffSettings(before, after);
      const text = changes.length === 0 ? "No differences" : changes.map(formatConfigChange).join("\n");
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
      "A rollback adds a new version to the history. It leaves backup.repository, backup.s3_*, backup.encrypt and " +
      "backup.keep_* unchanged, so it never moves the WAL archive or expires backups.",
    ],
    examples: { "pgraft ctl config rollback 3": "Restore version 3" },
    options: CHANGE_OPTIONS,
    args: { version: requiredArgument(VERSION_TYPE, "The version to restore") },
    run: ({ options, args: { version } }, session) =>
      submitConfigChange(session, "POST /v1/config/rollback", { version }, options),
  }),
  ctlCommand({
    path: "ctl config export",
    summary: "Print the cluster's configuration as sections of pgraft.conf",
    about: [
      "Backups taken with other tools do not include this configuration. Store the export with them, so that you " +
      "can bootstrap a new cluster.",
    ],
    examples: { "pgraft ctl config export": "Print settings, parameters and pg_hba rules" },
    run: async (_call, session) => {
      const config = await fetchConfig(session, null);
      await session.print(config, formatConfigSections(config));
    },
  }),
];
