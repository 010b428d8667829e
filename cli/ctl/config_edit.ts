import { HBA_ORDER } from "../../server/config/mod.ts";
import type { ConfigJson } from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";
import { flagOption, valueOption } from "../options.ts";
import { FILE_TYPE, textType } from "../text_types.ts";
import {
  configChangeBody,
  diffSettings,
  fetchConfig,
  formatConfigChange,
  isClusterSetting,
  submitConfigChange,
} from "./config_changes.ts";
import {
  formatConfigSections,
  parseConfigSections,
} from "./config_sections.ts";
import { confirmAction, YES_OPTION } from "./confirmation.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printResult,
  readNamedFile,
} from "./session.ts";

interface EditOptions {
  readonly yes: boolean;
  readonly dryRun: boolean;
  readonly comment: string | null;
}

async function runEditor({ env }: Io, path: string): Promise<void> {
  const editor = env["VISUAL"] || env["EDITOR"] || "vi";
  // The variable may hold arguments too.
  const { code } = await new Deno.Command("sh", {
    args: ["-c", `${editor} "$1"`, "sh", path],
  }).spawn().status;
  if (code === 0) return;
  throw new CommandFailure(
    `The editor ${editor} exited with ${code}, and nothing was changed`,
    EXIT.failure,
    ["EDITOR names another one"],
  );
}

/** Shows what new settings would change, asks, and applies them unless somebody else has changed `config` meanwhile. */
async function replaceConfig(
  session: CtlSession,
  config: ConfigJson,
  after: ReadonlyMap<string, string>,
  { yes, dryRun, comment }: EditOptions,
): Promise<number> {
  const before = parseConfigSections(formatConfigSections(config));
  // The cluster's settings and the rules' order can't be unset.
  const changes = diffSettings(before, after).filter((
    { name, to },
  ) => to !== null || !(isClusterSetting(name) || name === HBA_ORDER));
  const lines = changes.map(formatConfigChange);
  if (dryRun || changes.length === 0) {
    await printResult(
      session,
      { changes },
      lines.join("\n") || "Nothing differs",
    );
    return EXIT.ok;
  }
  await confirmAction(session, { lines, yes });
  const body = configChangeBody(
    changes.map(({ name, to = null }) => [name, to]),
  );
  return await submitConfigChange(session, "/v1/config", body, {
    comment,
    expect: config.version,
  });
}

function withParameters(
  config: ConfigJson,
  assignments: readonly string[],
): Map<string, string> {
  const settings = new Map(parseConfigSections(formatConfigSections(config)));
  for (const text of assignments) {
    const [, name, value] = /^([\w.]+)=(.*)$/.exec(text) ?? [];
    if (!name) throw new CommandFailure("--pg takes NAME=VALUE", EXIT.usage);
    if (value) settings.set(name.toLowerCase(), value);
    else settings.delete(name.toLowerCase());
  }
  return settings;
}

async function editConfig(
  session: CtlSession,
  config: ConfigJson,
  options: EditOptions,
): Promise<number> {
  const { io } = session;
  if (!io.inIsTerminal) {
    throw new CommandFailure(
      "An editor needs a terminal; give --replace FILE, or use pgraft ctl config set",
      EXIT.usage,
    );
  }
  const original = `${formatConfigSections(config)}\n`;
  const path = await Deno.makeTempFile({ prefix: "pgraft-", suffix: ".ini" });
  let isUnsaved = false;
  try {
    await Deno.writeTextFile(path, original);
    await runEditor(io, path);
    isUnsaved = true;
    const code = await replaceConfig(
      session,
      config,
      parseConfigSections(await Deno.readTextFile(path)),
      options,
    );
    isUnsaved = false;
    return code;
  } finally {
    if (isUnsaved) {
      await printNote(session, `Your text is kept in ${path}, for --replace`);
    } else await Deno.remove(path);
  }
}

/** `pgraft ctl config edit`. */
export const CONFIG_EDIT_COMMAND: CliCommand = ctlCommand({
  path: "ctl config edit",
  aliases: ["ctl edit-config"],
  summary: "Change the configuration in an editor, or replace it by a file",
  about: [
    "It shows what would change, and asks. A parameter or rule whose line is missing is removed. " +
    "If somebody else changes the configuration meanwhile, the command fails.",
  ],
  examples: [
    { line: "pgraft ctl config edit", does: "Open it in VISUAL or EDITOR" },
    {
      line: "pgraft ctl config edit --replace cluster.conf --dry-run",
      does: "Compare it with a file from pgraft ctl config export",
    },
  ],
  options: {
    replace: valueOption(FILE_TYPE, {
      help: "Take this file instead of an editor; - for standard input",
    }),
    pg: {
      ...valueOption(textType("NAME=VALUE"), {
        short: "p",
        help:
          "Set this parameter instead of opening an editor; no value removes it; may be repeated",
      }),
      read: (texts: readonly (string | null)[]) => ({
        ok: true as const,
        value: texts.map(String),
      }),
    },
    dryRun: flagOption({ short: "n", help: "Only show what differs" }),
    comment: valueOption(textType("TEXT"), {
      help: "The reason, for the history",
    }),
    yes: YES_OPTION,
  },
  args: {},
  run: async ({ options }, session) => {
    const { io } = session;
    const { replace, pg } = options;
    if (replace !== null && pg.length > 0) {
      throw new CommandFailure("Give either --replace or --pg", EXIT.usage);
    }
    const config = await fetchConfig(session, null);
    if (pg.length > 0) {
      return await replaceConfig(
        session,
        config,
        withParameters(config, pg),
        options,
      );
    }
    if (replace === null) return await editConfig(session, config, options);
    const bytes =
      await (replace === "-" ? io.readInput() : readNamedFile(io, replace));
    return await replaceConfig(
      session,
      config,
      parseConfigSections(new TextDecoder().decode(bytes)),
      options,
    );
  },
});
