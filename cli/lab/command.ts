import {
  choiceType,
  type CliCommand,
  defineCommand,
  FILE_TYPE,
  flagOption,
  restArguments,
  valueOption,
  wholeNumberType,
} from "../command.ts";
import { EXIT } from "../io.ts";

/** The supported major versions of PostgreSQL. */
const MAJOR_TYPE = wholeNumberType("MAJOR", 14, 19);

export const DEMO_COMMAND: CliCommand = defineCommand({
  path: "demo",
  summary: "Show a failover: three nodes on this machine, and what it costs",
  about: [
    "Starts three nodes with a PostgreSQL each, and a client that writes; keys kill the primary, " +
    "freeze it, bring it back or switch over, and the time without writes is shown. PostgreSQL " +
    "comes from npm where none is installed. Ports are free ones, everything is in a directory " +
    "of its own, and all of it is gone at the end.",
    "It opens the cluster's page in a browser, where buttons do the same. BROWSER names another " +
    "program for that; if it is empty, none is started.",
    "If standard input is not a terminal, the same words are read as lines: kill, freeze, thaw, " +
    "back, switchover, quit.",
  ],
  examples: {
    "pgraft demo": "Run the interactive demo",
    "pgraft demo --check": "Kill the primary and verify that nothing is lost, unattended; exits 0 or 1",
    "pgraft demo --check --json --postgres 17": "The same with PostgreSQL 17, and the figures as JSON",
  },
  options: {
    check: flagOption("Kill the primary, wait, verify that no acknowledged row is lost, print the figures and exit"),
    json: flagOption("With --check: print JSON", { short: "j" }),
    postgres: valueOption(
      MAJOR_TYPE,
      "The major version of PostgreSQL; else the newest that is installed, else npm's newest",
    ),
  },
  run: async ({ options: { check, json, postgres } }, { io }) => {
    if (json && !check) {
      await io.err("pgraft: --json goes with --check\n");
      return EXIT.usage;
    }
    const { runDemo } = await import("../demo/run.ts");
    return await runDemo({ check, json, major: postgres }, io);
  },
});

export const STAND_COMMAND: CliCommand = defineCommand({
  path: "stand",
  summary: "Cut, slow and break a cluster on this machine, and see what clients get",
  about: [
    "Each node gets its own network namespace, disk and clock. A prompt takes the faults; help lists them. " +
    "This machine's network is not touched. It needs iproute2 and nftables, for disk faults root, and for clock faults libfaketime.",
    "At the end everything is removed. If the stand is killed, its next start does that.",
  ],
  examples: {
    "pgraft stand --nodes 5": "Get a prompt below a live picture of five nodes",
    "pgraft stand docs/examples/faults/split-brain.stand": "Run a script, and exit with 1 if it fails",
  },
  options: {
    nodes: valueOption(wholeNumberType("N", 1, 9), "The number of nodes; by default 3"),
    layout: valueOption(
      choiceType("LAYOUT", ["zones", "sites"]),
      "Two zones of two and a witness, or two sites of three",
    ),
    config: valueOption(FILE_TYPE, "A pg_leader.config with N_NODES, NETWORK and IPv4_CLUSTER"),
    postgres: valueOption(MAJOR_TYPE, "The version of PostgreSQL; by default the newest installed"),
  },
  args: { scripts: restArguments("SCRIPT", "Files of commands to run instead of the prompt") },
  run: async ({ options, args }, { io }) => {
    // Imported lazily, so that other commands start faster.
    const { runStand } = await import("../stand/run.ts");
    return await runStand({ ...options, ...args }, io);
  },
});
