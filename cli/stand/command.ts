import {
  type CliCommand,
  defineCommand,
  FILE_TYPE,
  restArguments,
  valueOption,
  wholeNumberType,
} from "../command.ts";

/** `pgraft stand`. */
export const STAND_COMMAND: CliCommand = defineCommand({
  path: "stand",
  summary:
    "Cut, slow and break a cluster on this machine, and see what clients get",
  about: [
    "Each node gets its own network namespace, disk and clock. A prompt takes the faults; help lists them. " +
    "This machine's network is not touched. It needs iproute2 and nftables, for disk faults root, and for clock faults libfaketime.",
    "At the end everything is removed. If the stand is killed, its next start does that.",
  ],
  examples: [
    {
      line: "pgraft stand --nodes 5",
      does: "Get a prompt below a live picture of five nodes",
    },
    {
      line: "pgraft stand docs/examples/faults/split-brain.stand",
      does: "Run a script, and exit with 1 if it fails",
    },
  ],
  options: {
    nodes: valueOption(wholeNumberType("N", 1, 9), {
      help: "The number of nodes; by default 3",
    }),
    config: valueOption(FILE_TYPE, {
      help: "A pg_leader.config with N_NODES, NETWORK and IPv4_CLUSTER",
    }),
    postgres: valueOption(wholeNumberType("MAJOR", 14, 19), {
      help: "The version of PostgreSQL; by default the newest installed",
    }),
  },
  args: {
    scripts: restArguments(
      "SCRIPT",
      "Files of commands to run instead of the prompt",
    ),
  },
  run: async ({ options, args }, { io }) => {
    // Imported lazily, so that other commands start faster.
    const { runStand } = await import("./mod.ts");
    return await runStand({ ...options, ...args }, io);
  },
});
