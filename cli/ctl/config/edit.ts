/**
 * Replaces the whole configuration with a text from an editor or a file, for `ctl config edit`.
 *
 * @module
 */
import type { ConfigJson } from "../../../server/ha/schemas.ts";
import { HBA_ORDER } from "../../../server/platform/config/setting_names.ts";
import {
  alwaysHasValue,
  BACKUP_REPOSITORY_SETTING,
  protectsBackups,
} from "../../../server/platform/config/shared_settings.ts";
import type { Outcome } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import type { CtlSession } from "../session.ts";
import { archiveWarnings, configChangeBody, diffSettings, formatConfigChange, submitConfigChange } from "./changes.ts";
import { formatConfigSections, parseConfigSections } from "./sections.ts";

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

/** Whether a setting is reset if its line is missing. Any other setting keeps its value. */
function isRemovable(name: string): boolean {
  return !alwaysHasValue(name) && !protectsBackups(name) && name !== HBA_ORDER;
}

/** Shows the differences, prompts, and applies them unless somebody else has changed `config` meanwhile. */
export async function replaceConfig(
  session: CtlSession,
  config: ConfigJson,
  after: ReadonlyMap<string, string>,
  { yes, dryRun, comment }: EditOptions,
): Outcome {
  // The round trip normalizes the current settings in the same way as the new ones.
  const before = parseConfigSections(formatConfigSections(config));
  const changes = diffSettings(before, after).filter(({ name, to }) => to !== null || isRemovable(name));
  const lines = changes.map(formatConfigChange);
  if (dryRun || changes.length === 0) return await session.print({ changes }, lines.join("\n") || "Nothing differs");

  const target = changes.find(({ name }) => name === BACKUP_REPOSITORY_SETTING)?.to;
  await session.mayProceed({ yes }, [...lines, ...await archiveWarnings(session, target)]);

  const body = configChangeBody(changes.map(({ name, to = null }) => [name, to]));
  return await submitConfigChange(session, "POST /v1/config", body, { comment, expect: config.version });
}

/** Opens the configuration in the user's editor. If the result cannot be applied, the edited file is kept. */
export async function editConfig(session: CtlSession, config: ConfigJson, options: EditOptions): Outcome {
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
