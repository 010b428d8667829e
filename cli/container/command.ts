/**
 * The hidden commands that a container runs before it starts a node or a router.
 *
 * @module
 */
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { usageFailure } from "../framework/failure.ts";
import { requiredArgument, restArguments } from "../framework/options.ts";
import { FILE_TYPE, textType } from "../framework/value_types.ts";

export const PREPARE_CONTAINER_COMMAND: CliCommand = defineCommand({
  path: "prepare-container",
  hidden: true,
  summary: "Configure a container from environment variables (used internally by the image)",
  about: [
    "Reads PGRAFT_NODES, PGRAFT_SECRET and the environment variables of the official PostgreSQL image, checks the " +
    "volume, and prints the node's data directory.",
  ],
  examples: {
    "pgraft prepare-container /tmp/pgraft/pgraft.conf -- -c max_connections=200":
      "Write the configuration with one PostgreSQL parameter",
  },
  args: {
    file: requiredArgument(FILE_TYPE, "The configuration file to write"),
    parameters: restArguments("ARGUMENT", "Command-line arguments for postgres"),
  },
  run: async ({ args }, { io }) => {
    if (io.isRoot) throw usageFailure("This command cannot be run as root. Run it as the PostgreSQL OS user");
    const { prepareContainer } = await import("./prepare.ts");
    await io.out(`${await prepareContainer(io, args.file, args.parameters)}\n`);
  },
});

export const PREPARE_ROUTER_COMMAND: CliCommand = defineCommand({
  path: "prepare-router",
  hidden: true,
  summary: "Derive a router's token and certificates from PGRAFT_SECRET (used by compose.yaml)",
  examples: { "pgraft prepare-router /tmp": "Write route_token, ca.crt, router.crt and router.key to /tmp" },
  args: { directory: requiredArgument(textType("DIRECTORY"), "Output directory") },
  run: async ({ args }, { io }) => {
    const { prepareRouter } = await import("./router.ts");
    await prepareRouter(io.env, args.directory);
  },
});
