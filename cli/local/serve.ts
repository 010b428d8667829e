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
    "In order of precedence, settings come from flags, environment variables, the configuration file (--config, or " +
    "/etc/pgraft/pgraft.conf if it exists) and defaults.",
  ],
  examples: {
    "pgraft serve --config /etc/pgraft/pgraft.conf": "Run a node with a configuration file",
    "pgraft serve --config node1.conf --check": "Validate the configuration without starting the node",
    "pgraft serve --node-id 1 --cluster-members 1@127.0.0.1:7400 --raft-listen 127.0.0.1:7400":
      "Run a single-node cluster",
  },
  options: {
    check: flagOption("Validate the settings, print them with their sources, and exit (with code 2 if invalid)"),
    adopt: flagOption(
      "Same as --cluster-adopt=true. To migrate the existing PostgreSQL settings too, use pgraft adopt",
    ),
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
