/**
 * The definition of `ctl config apply`. Its implementation needs a YAML parser, and is loaded on demand.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { requiredArgument } from "../../framework/options.ts";
import { FILE_TYPE } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, waitTimeoutOption } from "../options.ts";

export const APPLY_COMMAND: CliCommand = ctlCommand({
  path: "ctl config apply",
  summary: "Apply users, databases, settings, backups and nodes from a YAML file",
  about: [
    "Applies only the differences, with a rolling restart if a parameter requires one. Never drops a user, " +
    "database or extension. After a failure, fix the cause and run the command again. See " +
    "docs/operate/configuration.md for the file format.",
  ],
  examples: { "pgraft ctl config apply cluster.yaml --dry-run": "Preview the changes" },
  options: { ...CONFIRM_OPTIONS, timeout: waitTimeoutOption(30) },
  args: { file: requiredArgument(FILE_TYPE, "The YAML file; - for standard input") },
  run: async ({ options, args }, session) => {
    // Imported lazily, so that other commands start faster.
    const { applyFile } = await import("./reconcile.ts");
    await applyFile(session, args.file, options);
  },
});
