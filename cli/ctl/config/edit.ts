/**
 * Replaces the whole configuration with a text from an editor or a file, for `ctl config edit`.
 *
 * @module
 */
import type { ConfigJson } from "../../../server/cluster_config/schemas.ts";
import { HBA_ORDER } from "../../../server/platform/config/sections/hba.ts";
import {
  alwaysHasValue,
  BACKUP_REPOSITORY_SETTING,
  protectsBackups,
} from "../../../server/platform/config/shared_settings.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { readNamedText } from "../../framework/input.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, valueOption } from "../../framework/options.ts";
import { FILE_TYPE, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { YES_OPTION } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { archiveWarnings, configChangeBody, fetchConfig, submitConfigChange } from "./changes.ts";
import { diffSettings, formatConfigChange } from "./format.ts";
import { formatConfigSections, parseConfigSections } from "./sections.ts";

interface EditOptions {
  readonly yes: boolean;
  readonly dryRun: boolean;
  readonly comment: string | null;
}

async function runEditor({ env }: Io, path: string): Promise<void> {
  const editor = env["VISUAL"] || env["EDITOR"] || "vi";
  // A shell is needed because the variable may include arguments. The path is passed as $1, so it needs no escaping.
  const { code } = await new Deno.Command("sh", { args: ["-c", `${editor} "$1"`, "sh", path] }).spawn().status;
  if (code === 0) return;
  throw commandFailure(
    `The editor ${editor} exited with code ${code}, so nothing was changed`,
    "Set VISUAL or EDITOR to use another editor",
  );
}

/**
 * Whether a setting is reset if its line is missing. Some settings cannot be unset, and a forgotten line must never
 * move the archive or let backups expire. The order of the pg_hba rules has no line of its own.
 */
function isRemovable(name: string): boolean {
  return !alwaysHasValue(name) && !protectsBackups(name) && name !== HBA_ORDER;
}

/** Shows the differences, prompts, and applies them unless somebody else has changed `config` meanwhile. */
async function replaceConfig(
  session: CtlSession,
  config: ConfigJson,
  after: ReadonlyMap<string, string>,
  { yes, dryRun, comment }: EditOptions,
): Outcome {
  // The round trip normalizes the current settings in the same way as the new ones.
  const before = parseConfigSections(formatConfigSections(config));
  const changes = diffSettings(before, after).filter(({ name, to }) => to !== null || isRemovable(name));
  const lines = changes.map(formatConfigChange);
  if (dryRun || changes.length === 0) return await session.print({ changes }, lines.join("\n") || "No differences");

  const repository = changes.find(({ name }) => name === BACKUP_REPOSITORY_SETTING)?.to;
  await session.confirm({ yes }, [...lines, ...await archiveWarnings(session, repository)]);

  const body = configChangeBody(changes.map(({ name, to = null }) => [name, to]));
  return await submitConfigChange(session, "POST /v1/config", body, { comment, expect: config.version });
}

/** Opens the configuration in the user's editor. If the result cannot be applied, the edited file is kept. */
async function editConfig(session: CtlSession, config: ConfigJson, options: EditOptions): Outcome {
  const { io } = session;
  if (!io.inIsTerminal) {
    throw usageFailure("The editor requires a terminal; use --replace FILE or pgraft ctl config set");
  }

  const original = `${formatConfigSections(config)}\n`;
  const path = await Deno.makeTempFile({ prefix: "pgraft-", suffix: ".ini" });
  let hasUnappliedEdits = false;
  try {
    await Deno.writeTextFile(path, original);
    await runEditor(io, path);
    hasUnappliedEdits = true;
    const code = await replaceConfig(session, config, parseConfigSections(await Deno.readTextFile(path)), options);
    hasUnappliedEdits = false;
    return code;
  } finally {
    if (hasUnappliedEdits) await session.note(`Your edits are saved in ${path}, for use with --replace`);
    else await Deno.remove(path);
  }
}

export const CONFIG_EDIT_COMMAND: CliCommand = ctlCommand({
  path: "ctl config edit",
  summary: "Edit the configuration, or replace it from a file",
  about: [
    "Shows the changes and asks for confirmation. Deleting a line removes that parameter or rule. The command " +
    "fails if the configuration is changed concurrently.",
  ],
  examples: {
    "pgraft ctl config edit": "Open the configuration in VISUAL or EDITOR",
    "pgraft ctl config edit --replace cluster.conf --dry-run": "Compare with a file from pgraft ctl config export",
  },
  options: {
    replace: valueOption(FILE_TYPE, "Read this file instead of opening an editor; - for standard input"),
    dryRun: flagOption("Show the changes without applying them", { short: "n" }),
    comment: valueOption(textType("TEXT"), "The reason for the change, recorded in the history"),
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
});
