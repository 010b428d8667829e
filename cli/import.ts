import { messageOf } from "../base/mod.ts";
import { type CliCommand, defineCommand } from "./command.ts";
import { CommandFailure, EXIT } from "./exit_codes.ts";
import { readWrittenFlags, WRITTEN_FLAGS } from "./node_flags.ts";
import { requiredArgument, restArguments } from "./options.ts";
import { escapeLines } from "./style.ts";
import { FILE_TYPE } from "./text_types.ts";

function isPatronis(path: string, text: string): boolean {
  return /\.ya?ml$/.test(path) || /^(scope|restapi|postgresql):/m.test(text);
}

/** `pgraft import`. */
export const IMPORT_COMMAND: CliCommand = defineCommand({
  path: "import",
  summary: "Translate a file of Patroni, ramd or the old extension",
  about: [
    "It prints a pgraft.conf. Comments at its end name each thing that has no equal, and what is still missing. " +
    "For a Patroni cluster that runs, pgraft adopt does this and the rest.",
  ],
  examples: [
    {
      line: "pgraft import patroni.yml --node-id 1",
      does: "Translate Patroni's file, and add a setting",
    },
    { line: "pgraft import ramd.conf", does: "Translate ramd's file" },
  ],
  options: {},
  args: {
    file: requiredArgument(
      FILE_TYPE,
      "A patroni.yml, a ramd.conf or the old extension's pgraft.conf",
    ),
    settings: restArguments(
      "SETTING",
      "Further settings, as flags after the file",
    ),
  },
  ownFlags: WRITTEN_FLAGS,
  run: async ({ args: { file, settings } }, { io }) => {
    if (file.startsWith("-")) {
      throw new CommandFailure(
        "Name the file first, then the settings",
        EXIT.usage,
      );
    }
    const given = { settings: readWrittenFlags(settings), notes: [] };
    const text = new TextDecoder().decode(
      await io.readFile(file).catch((error) => {
        throw new CommandFailure(
          `${file} cannot be read: ${messageOf(error)}`,
          EXIT.usage,
        );
      }),
    );
    const server = await import("../server/import/mod.ts");
    const found = isPatronis(file, text)
      ? server.importPatroni(server.parsePatroniFile(text, file))
      : server.importRam(server.parseRamFile(text, file));
    const imported = server.mergeImported(found, given);
    const gaps = await server.listImportGaps(imported);
    await io.out(server.formatImported(imported, gaps));
    const lines = [
      `Settings: ${
        Object.keys(imported.settings).length
      }. Not carried over: ${imported.notes.length}, listed at the end.`,
      ...gaps.map((gap) => `To do: ${gap}`),
    ];
    await io.err(`${escapeLines(lines.join("\n"))}\n`);
    return EXIT.ok;
  },
});
