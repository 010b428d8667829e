import { type CliCommand, defineCommand, FILE_TYPE, requiredArgument, restArguments } from "../command.ts";
import { usageFailure } from "../io.ts";

export const PREPARE_CONTAINER_COMMAND: CliCommand = defineCommand({
  path: "prepare-container",
  hidden: true,
  summary: "Configure a container from its variables; the image runs this",
  about: [
    "It reads PGRAFT_NODES, PGRAFT_SECRET and the variables of the official PostgreSQL image, checks the volume, " +
    "and prints the node's data directory.",
  ],
  examples: {
    "pgraft prepare-container /tmp/pgraft/pgraft.conf -- -c max_connections=200":
      "Write the configuration, with one parameter of PostgreSQL",
  },
  args: {
    file: requiredArgument(FILE_TYPE, "The configuration file to write"),
    parameters: restArguments("ARGUMENT", "The arguments of postgres"),
  },
  run: async ({ args }, { io }) => {
    if (io.isRoot) throw usageFailure("Root prepares no volume; run this as PostgreSQL's user");
    const { prepareContainer } = await import("./prepare.ts");
    await io.out(`${await prepareContainer(io, args.file, args.parameters)}\n`);
  },
});
