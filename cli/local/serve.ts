/**
 * `pgraft serve`: loads the configuration, drops root privileges, and hands over to `server/run.ts`.
 *
 * @module
 */
import { formatCheckReport } from "../../server/platform/config/check_report.ts";
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { EXIT } from "../framework/failure.ts";
import { flagOption, restArguments } from "../framework/options.ts";
import { VERSION } from "../framework/version.ts";
import { createConfigLoader, loadConfigAsNodeUser } from "./load_config.ts";
import { NODE_FLAGS } from "./node_flags.ts";

export const SERVE_COMMAND: CliCommand = defineCommand({
  path: "serve",
  summary: "Run a node",
  about: [
    "Settings are read from flags, then environment variables, then the file of --config " +
    "(/etc/pgraft/pgraft.conf when it is there), then defaults.",
  ],
  examples: {
    "pgraft serve --config /etc/pgraft/pgraft.conf": "Run the node that a file describes",
    "pgraft serve --config node1.conf --check":
      "Print every setting with its source, and what is wrong, and run nothing",
    "pgraft serve --node-id 1 --cluster-members 1@127.0.0.1:7400 --raft-listen 127.0.0.1:7400": "Run a node alone",
  },
  options: {
    check: flagOption("Print the settings with their sources and exit, 2 if they are wrong"),
    adopt: flagOption("The same as --cluster-adopt=true. It carries no settings over: use pgraft adopt"),
  },
  args: { settings: restArguments("SETTING", "The settings below, as flags") },
  settingFlags: NODE_FLAGS,
  run: async ({ options, args }, context) => {
    const { check, adopt } = options;
    const { settings } = args;
    const { io } = context;
    const load = createConfigLoader(context, adopt ? [...settings, "--cluster-adopt=true"] : settings);
    // Import before dropping root: when run from source, the npm packages are in root's cache.
    const { runNode } = await import("../../server/run.ts");
    const loaded = await loadConfigAsNodeUser(load, {
      isRoot: io.isRoot,
      createsDirectories: !check,
      withSecrets: check,
    });

    if (check) {
      await io.out(formatCheckReport(loaded));
      return loaded.ok ? EXIT.ok : EXIT.usage;
    }
    if (!loaded.ok) {
      await io.err(formatCheckReport(loaded));
      return EXIT.usage;
    }
    return await runNode(loaded, { version: VERSION, load });
  },
});
