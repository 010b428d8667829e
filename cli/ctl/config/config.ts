import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { ConfigHeadJson, ConfigJson } from "../../../server/ha/schemas.ts";
import { parseIni, quoteIniValue } from "../../../server/platform/config/ini.ts";
import { HBA_ORDER, HBA_PREFIX, hbaAsSettings, keyOfSetting } from "../../../server/platform/config/setting_names.ts";
import {
  alwaysHasValue,
  BACKUP_TARGET,
  isClusterSetting,
  protectsBackups,
  SETTABLE_NAMES,
  SHARED_SETTINGS,
} from "../../../server/platform/config/shared_settings.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { readNamedText } from "../../framework/input.ts";
import type { Io } from "../../framework/io.ts";
import {
  flagOption,
  listOption,
  optionalArgument,
  requiredArgument,
  restArguments,
  valueOption,
} from "../../framework/options.ts";
import { compact, escapeLine, quoteInput } from "../../framework/text.ts";
import { FILE_TYPE, textType, wholeNumberType } from "../../framework/value_types.ts";
import { formatCell } from "../output.ts";
import { CONFIRM_OPTIONS, ctlCommand, type CtlSession, YES_OPTION } from "../session.ts";
import { waitTimeoutOption } from "../status.ts";
import { archiveEnds } from "./backup_setup.ts";
import {
  configChangeBody,
  currentAuthor,
  diffSettings,
  fetchConfig,
  formatConfigChange,
  printConfigOutcome,
  settingsAt,
  submitConfigChange,
} from "./changes.ts";

const VERSION_TYPE = wholeNumberType("VERSION", 1, Number.MAX_SAFE_INTEGER);
const NAME_TYPE = textType("NAME");
const TEXT_TYPE = textType("TEXT");
const [CLUSTER, PARAMETERS, HBA] = ["cluster", "postgresql.parameters", "postgresql.hba"];

const BY_OPTIONS = {
  comment: valueOption(TEXT_TYPE, "The reason for the change, recorded in the history"),
  expect: valueOption(VERSION_TYPE, "Fail unless this is the current version"),
  dryRun: CONFIRM_OPTIONS.dryRun,
  timeout: waitTimeoutOption(1),
};

function lineOf([name, text]: [string, string]): string {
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
  return config.members.flatMap((member) => {
    const { id, fault, version: has } = member;
    const { pending_restart: names, pending_primary: lowers } = member;
    return compact([
      has !== config.version && `${session.nameOf(id)} has version ${has} so far`,
      names.length !== 0 && `${session.nameOf(id)} waits for a restart: ${names.join(", ")}`,
      lowers.length !== 0 &&
      `${session.nameOf(id)} can lower these only after the primary has lowered them: ${lowers.join(", ")}`,
      fault !== null && `${session.nameOf(id)}: ${fault}`,
    ]).map(escapeLine);
  });
}

/** Says so if a new value of `backup.target` would end the archive in use. */
async function effectsOnArchive({ client }: CtlSession, target: string | null | undefined): Promise<string[]> {
  if (typeof target !== "string") return [];
  const { archive } = await client.call("GET /v1/backups");
  return archive && archive.target !== target ? [archiveEnds(archive.target)] : [];
}

function readAssignment(text: string): [string, string] {
  const at = text.indexOf("=");
  if (at > 0) return [text.slice(0, at).trim(), text.slice(at + 1).trim()];
  throw usageFailure(
    `${quoteInput(text)} sets nothing; write NAME=VALUE`,
    "--unset NAME resets a parameter to PostgreSQL's default",
  );
}

interface EditOptions {
  readonly yes: boolean;
  readonly dryRun: boolean;
  readonly comment: string | null;
}

async function runEditor({ env }: Io, path: string): Promise<void> {
  const editor = env["VISUAL"] || env["EDITOR"] || "vi";
  // The variable may hold arguments too.
  const { code } = await new Deno.Command("sh", { args: ["-c", `${editor} "$1"`, "sh", path] }).spawn().status;
  if (code === 0) return;
  throw commandFailure(`The editor ${editor} exited with ${code}, and nothing was changed`, "EDITOR names another one");
}

/** Shows what new settings would change, asks, and applies them unless somebody else has changed `config` meanwhile. */
async function replaceConfig(
  session: CtlSession,
  config: ConfigJson,
  after: ReadonlyMap<string, string>,
  { yes, dryRun, comment }: EditOptions,
): Outcome {
  const before = parseConfigSections(formatConfigSections(config));
  // The cluster's settings and the rules' order can't be unset.
  const changes = diffSettings(before, after).filter(({ name, to }) =>
    to !== null || !(alwaysHasValue(name) || protectsBackups(name) || name === HBA_ORDER)
  );
  const lines = changes.map(formatConfigChange);
  if (dryRun || changes.length === 0) return await session.print({ changes }, lines.join("\n") || "Nothing differs");
  const target = changes.find(({ name }) => name === BACKUP_TARGET)?.to;
  await session.mayProceed({ yes }, [...lines, ...await effectsOnArchive(session, target)]);
  const body = configChangeBody(changes.map(({ name, to = null }) => [name, to]));
  return await submitConfigChange(session, "POST /v1/config", body, { comment, expect: config.version });
}

async function editConfig(session: CtlSession, config: ConfigJson, options: EditOptions): Outcome {
  const { io } = session;
  if (!io.inIsTerminal) {
    throw usageFailure("An editor needs a terminal; give --replace FILE, or use pgraft ctl config set");
  }
  const original = `${formatConfigSections(config)}\n`;
  const path = await Deno.makeTempFile({ prefix: "pgraft-", suffix: ".ini" });
  let isUnsaved = false;
  try {
    await Deno.writeTextFile(path, original);
    await runEditor(io, path);
    isUnsaved = true;
    const code = await replaceConfig(session, config, parseConfigSections(await Deno.readTextFile(path)), options);
    isUnsaved = false;
    return code;
  } finally {
    if (isUnsaved) await session.note(`Your text is kept in ${path}, for --replace`);
    else await Deno.remove(path);
  }
}

function formatSection(name: string, entries: readonly (readonly [string, string | null])[]): string[] {
  return [
    `[${name}]`,
    ...entries.map(([key, value]) => {
      if (value !== null) return `${key} = ${quoteIniValue(value)}`;
      throw commandFailure(
        "Only an administrator can export the configuration: use the node's socket or another token",
      );
    }),
  ];
}

/** Formats the cluster's configuration as sections of pgraft.conf. */
function formatConfigSections(config: ConfigJson): string {
  return [
    ...[...Map.groupBy(Object.entries(config.cluster), ([name]) => SHARED_SETTINGS.get(name)?.section ?? CLUSTER)]
      .flatMap(
        ([section, entries]) => formatSection(section, entries.map(([name, text]) => [keyOfSetting(name), text])),
      ),
    ...formatSection(PARAMETERS, Object.entries(config.parameters)),
    ...formatSection(HBA, config.hba.map(({ name, rule }) => [name, rule])),
  ].join("\n");
}

/**
 * Reads such sections.
 *
 * @throws {CommandFailure} With every line that is wrong.
 */
function parseConfigSections(text: string): Map<string, string> {
  const { entries, errors } = parseIni(text);
  const nameOf = ({ section, key }: typeof entries[number]): string =>
    (section === CLUSTER || section === PARAMETERS ? key : `${section}.${key}`).toLowerCase();
  const misplaced = entries.filter((one) =>
    one.section !== PARAMETERS && one.section !== HBA && !isClusterSetting(nameOf(one))
  ).map(({ line, key }) => ({ line, message: `${key} belongs in [${PARAMETERS}], [${HBA}], or a node's own file` }));
  const wrong = [...errors, ...misplaced].map(({ line, message }) => `Line ${line}: ${message}`);
  // An empty file is more likely an accident than the wish to remove every rule.
  if (entries.length === 0) wrong.push("It holds no setting");
  if (wrong.length > 0) throw usageFailure("The new configuration can't be read, and nothing was changed", ...wrong);
  const rules = entries.filter(({ section }) => section === HBA).map(({ key, value }) => ({ name: key, rule: value }));
  return new Map([
    ...entries.filter(({ section }) => section !== HBA).map((one) => [nameOf(one), one.value] as const),
    ...Object.entries(hbaAsSettings(rules)),
  ]);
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
      const lines = settingsAt(config).map(lineOf);
      const members = version === null ? memberLines(session, config) : [];
      const text = [formatVersionHeader(config), ...(lines.length === 0 ? ["Nothing is set"] : lines), ...members];
      await session.print(config, text);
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
      const found = new Map(settingsAt(config)).get(key);
      if (found === undefined) {
        const fallback = isClusterSetting(key)
          ? "the value in each node's file applies"
          : "PostgreSQL's default applies";
        throw commandFailure(`${quoteInput(key)} is not set; ${fallback}`);
      }
      await session.print({ name: key, value: found }, escapeLine(found));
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
      ...BY_OPTIONS,
      yes: YES_OPTION,
      unset: listOption(NAME_TYPE, "Reset a parameter to PostgreSQL's default", { fallback: "none" }),
    },
    args: { parameters: restArguments("NAME=VALUE", "The parameters, rules or settings to set") },
    run: async ({ options, args }, session) => {
      const given = [
        ...args.parameters.map(readAssignment),
        ...options.unset.map((name): [string, null] => [name, null]),
      ];
      if (given.length === 0) throw usageFailure("Nothing is to be set", "Write NAME=VALUE, or --unset NAME");
      const effects = options.dryRun ? [] : await effectsOnArchive(session, new Map(given).get(BACKUP_TARGET));
      if (effects.length > 0) await session.mayProceed(options, effects);
      return await submitConfigChange(session, "POST /v1/config", configChangeBody(given), options);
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
      const send = (isDryRun: boolean): Promise<ResponseFrom<"POST /v1/config/adopt">> =>
        session.client.call("POST /v1/config/adopt", {
          body: { discard: options.discard, author: currentAuthor(session), dry_run: isDryRun },
        }, "pgraft ctl config history");
      const found = await send(true);
      const isTaken = (name: string): boolean =>
        options.discard || name in found.parameters || found.changes.some((one) => one.name === name);
      const lines = Object.entries(found.altered).map(([name, text]) =>
        lineOf([name, text]) + (isTaken(name) ? "" : " (only removed, because pgraft owns it)")
      );
      if (lines.length === 0) {
        return await session.printSuccess(found, "ALTER SYSTEM has set nothing on the members that are up");
      }
      const what = options.discard ? "These are undone:" : "These are set for all members:";
      if (!await session.mayProceed(options, [what, ...lines])) return;
      const answer = await send(false);
      if (answer.changes.length > 0) return await printConfigOutcome(session, answer);
      const failed = (answer.missing ?? []).map(({ member, why }) => escapeLine(`Not undone on ${member}. ${why}`));
      const where = failed.length > 0 ? " on the other members" : "";
      await session.printSuccess(answer, [
        `The cluster's values count again${where}`,
        ...failed,
        ...memberLines(session, answer),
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
      const problems = members.filter((one) => one.fault !== null || one.version !== version).map((one) =>
        `${session.nameOf(one.id)}: ${one.fault ?? `has version ${one.version}, not ${version}`}`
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
      const before = new Map(settingsAt(await fetchConfig(session, from)));
      const after = new Map(settingsAt(await fetchConfig(session, to)));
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
      const answer = await session.client.call("GET /v1/config/history");
      const text = answer.versions.map((version) =>
        [formatVersionHeader(version), ...(version.changes ?? []).map((one) => `  ${formatConfigChange(one)}`)].join(
          "\n",
        )
      ).join("\n");
      await session.print(answer, text);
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
    options: BY_OPTIONS,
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
