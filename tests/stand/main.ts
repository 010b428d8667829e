/**
 * `deno task stand [options] [SCRIPT…]` runs the fault stand, which `docs/internals/faults.md` describes.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { messageOf, type ValueType } from "../../base/mod.ts";
import { parseValue } from "../../cli/framework/options.ts";
import { choiceType, FILE_TYPE, wholeNumberType } from "../../cli/framework/value_types.ts";
import { MAJOR_TYPE } from "../../cli/demo/command.ts";
import { EXIT } from "../../cli/framework/failure.ts";
import { type Io, systemIo } from "../../cli/framework/io.ts";
import { formatLines } from "../../cli/framework/text.ts";
import { runStand, standHelp, type StandRequest } from "./run.ts";
import { MAX_NODES, StandRefusal } from "./system.ts";

const USAGE = `Usage: deno task stand [options] [SCRIPT...]

Cuts, slows and breaks a cluster on this machine, and shows what clients get. Each node gets its own network namespace,
disk and clock. This machine's network is not touched. It needs iproute2 and nftables, for disk faults root, and for
clock faults libfaketime. At the end everything is removed. If the stand is killed, its next start does that.

  SCRIPT            Files of commands to run instead of the prompt; exits with 1 if one fails
  --nodes N         The number of nodes; by default 3
  --layout LAYOUT   zones: two zones of two and a witness; sites: two sites of three
  --config FILE     A pg_leader.config with N_NODES, NETWORK and IPv4_CLUSTER
  --postgres MAJOR  The version of PostgreSQL; by default the newest installed
  -h, --help, help  Print this help

Relative paths start at the root of the repository. The prompt and the scripts take these commands:
`;

function optionValue<T>(type: ValueType<T>, text: string | undefined, name: string): T | null {
  return text === undefined ? null : parseValue(type, text, name);
}

/** Reads the command line; null if it asks for help. */
function parseRequest(args: readonly string[]): StandRequest | null {
  const given = parseArgs([...args], {
    string: ["nodes", "layout", "config", "postgres"],
    boolean: ["help"],
    alias: { h: "help" },
    unknown: (word) => {
      if (word.startsWith("-")) throw new StandRefusal(`There is no option ${word}`);
      return true;
    },
  });
  const scripts = given._.map(String);
  if (given.help || scripts[0] === "help") return null;
  return {
    nodes: optionValue(wholeNumberType("N", 1, MAX_NODES), given.nodes, "--nodes"),
    layout: optionValue(choiceType("LAYOUT", ["zones", "sites"]), given.layout, "--layout"),
    config: optionValue(FILE_TYPE, given.config, "--config"),
    postgres: optionValue(MAJOR_TYPE, given.postgres, "--postgres"),
    scripts,
  };
}

async function main(args: readonly string[], io: Io): Promise<number> {
  let request: StandRequest | null;
  try {
    request = parseRequest(args);
  } catch (error) {
    await io.err(formatLines(messageOf(error), "  Help: deno task stand help"));
    return EXIT.usage;
  }
  if (request === null) {
    await io.out(`${USAGE}\n${standHelp()}\n`);
    return EXIT.ok;
  }
  return await runStand(request, io).catch(async (error) => {
    await io.err(formatLines(messageOf(error)));
    return EXIT.failure;
  });
}

Deno.exit(await main(Deno.args, systemIo()));
