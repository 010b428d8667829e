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
  summary: "Bring users, databases, settings, backups and members to what a YAML file says",
  about: [
    "It changes only what differs, and restarts the servers in turn if a parameter needs that. After a failure, mend " +
    "the cause and run it again. It drops no user, database or extension. docs/operate/configuration.md describes the file.",
  ],
  examples: { "pgraft ctl config apply cluster.yaml --dry-run": "See what differs" },
  options: { ...CONFIRM_OPTIONS, timeout: waitTimeoutOption(30) },
  args: { file: requiredArgument(FILE_TYPE, "The file; - for standard input") },
  run: async ({ options, args }, session) => {
    // Imported lazily, so that other commands start faster.
    const { applyFile } = await import("./reconcile.ts");
    await applyFile(session, args.file, options);
  },
});
