import {
  type CliCommand,
  defineCommand,
  FILE_TYPE,
  requiredArgument,
  restArguments,
} from "../command.ts";
import { CommandFailure, EXIT } from "../io.ts";

/** `pgraft prepare-container`. */
export const PREPARE_CONTAINER_COMMAND: CliCommand = defineCommand({
  path: "prepare-container",
  summary: "Configure a container from its variables; the image runs this",
  about: [
    "It reads PGRAFT_NODES, PGRAFT_SECRET and the variables of the official PostgreSQL image, checks the volume, " +
    "and prints the node's data directory.",
  ],
  examples: [{
    line:
      "pgraft prepare-container /tmp/pgraft/pgraft.conf -- -c max_connections=200",
    does: "Write the configuration, with one parameter of PostgreSQL",
  }],
  options: {},
  args: {
    file: requiredArgument(FILE_TYPE, "The configuration file to write"),
    parameters: restArguments("ARGUMENT", "The arguments of postgres"),
  },
  run: async ({ args }, { io }) => {
    if (io.isRoot) {
      throw new CommandFailure(
        "Root prepares no volume; run this as PostgreSQL's user",
        EXIT.usage,
      );
    }
    const { prepareContainer } = await import("./prepare.ts");
    await io.out(`${await prepareContainer(io, args.file, args.parameters)}\n`);
    return EXIT.ok;
  },
});
