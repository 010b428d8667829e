/**
 * `pgraft import`: translates another tool's configuration file. The result goes to standard output, and the summary
 * to standard error.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { type CliCommand, defineCommand } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { requiredArgument, restArguments } from "../../framework/options.ts";
import { formatLines } from "../../framework/text.ts";
import { FILE_TYPE } from "../../framework/value_types.ts";
import { readWrittenFlags, WRITTEN_FLAGS } from "../node_flags.ts";

/** Recognizes Patroni's YAML by its extension or a top-level key. All other files are read in ramd's format. */
function isPatroniFile(path: string, text: string): boolean {
  return /\.ya?ml$/.test(path) || /^(scope|restapi|postgresql):/m.test(text);
}

export const IMPORT_COMMAND: CliCommand = defineCommand({
  path: "import",
  summary: "Convert a Patroni, ramd or pgraft extension configuration file",
  about: [
    "Prints a pgraft.conf. Comments at the end list the settings that have no equivalent and those that you must " +
    "add. To migrate a running Patroni cluster, use pgraft adopt, which includes this conversion.",
  ],
  examples: {
    "pgraft import patroni.yml --node-id 1": "Convert a Patroni configuration and add a setting",
    "pgraft import ramd.conf": "Convert a ramd configuration",
  },
  args: {
    file: requiredArgument(FILE_TYPE, "A patroni.yml, a ramd.conf or the old extension's pgraft.conf"),
    settings: restArguments("SETTING", "Additional settings, as flags after the file name"),
  },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ args: { file, settings } }, { io }) => {
    // The flags of settings arrive as arguments too, so one that comes first would be taken for the file.
    if (file.startsWith("-")) throw usageFailure("The file name must come before the settings");
    const overrides = { settings: readWrittenFlags(settings), notes: [] };
    const bytes = await io.readFile(file).catch((error) => {
      throw usageFailure(`Could not read ${file}: ${messageOf(error)}`);
    });
    const text = new TextDecoder().decode(bytes);

    const server = await import("../../../server/compat/mod.ts");
    const translated = isPatroniFile(file, text)
      ? server.importPatroni(server.parsePatroniFile(text, file))
      : server.importRam(server.parseRamFile(text, file));
    const imported = server.mergeImported(translated, overrides);
    const problems = await server.listImportProblems(imported);
    await io.out(server.formatImported(imported, problems));

    const lines = [
      `Settings converted: ${Object.keys(imported.settings).length}. Not converted: ` +
      `${imported.notes.length} (listed at the end of the output).`,
      ...problems.map((problem) => `To do: ${problem}`),
    ];
    await io.err(formatLines(...lines));
  },
});
