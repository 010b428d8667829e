/**
 * Measures logins and queries through the router; see compare.ts. The options select other measurements instead.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { pause, systemClock } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { switchOverAndSettle } from "../../kits/postgres/session_kit.ts";
import { formatFigure, median } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { type CompareOptions, compareProxies } from "./compare.ts";
import { measureFailover } from "./failover.ts";
import { measureIdle } from "./idle.ts";
import { runPgbench } from "./pgbench.ts";
import { measureStalls } from "./stall.ts";

const USAGE = `Usage: deno task bench router [options]

  --rounds N      runs of each measurement (5)
  --seconds N     how long one lasts (3)
  --clients LIST  numbers of clients (1,16)
  --command FILE  the program whose logins and queries are measured (a new bundle)
  --baseline FILE another build's program, which is measured in place of the direct connection
  --switchover    measure instead the longest pause in a switchover, with 900 MB and 1500 transactions a second
  --idle          measure idle sessions before a server that only answers, instead
  --sessions N    how many of them (5000)
  --failover      measure instead how soon clients write again through three routers when the primary dies
  --writers N     how many of them (200)
  --stall         measure instead how long a hostile client holds up another session of its router's thread
`;

interface Options extends CompareOptions {
  readonly isIdle: boolean;
  readonly isSwitchover: boolean;
  readonly isFailover: boolean;
  readonly isStall: boolean;
  readonly writers: number;
  readonly sessions: number;
}

/** Reads and removes what pgbench has logged. */
async function takeLog(directory: string): Promise<number[][]> {
  const lines: string[] = [];
  for await (const { name } of Deno.readDir(directory)) {
    if (!name.startsWith("pgbench_log.")) continue;
    lines.push(await Deno.readTextFile(`${directory}/${name}`));
    await Deno.remove(`${directory}/${name}`);
  }
  return lines.join("").split("\n").filter(Boolean).map((line) => line.split(" ").map(Number));
}

/** The longest time in which pgbench has logged no transaction. Its fifth and sixth fields are when each ended. */
async function longestPauseMs(directory: string): Promise<number> {
  const endsMs = (await takeLog(directory)).map(([, , , , s = 0, us = 0]) => s * 1000 + us / 1000).sort((a, b) =>
    a - b
  );
  return endsMs.reduce((longest, endMs, at) => Math.max(longest, endMs - (endsMs[at - 1] ?? endMs)), 0);
}

async function measureSwitchovers(cluster: PgCluster, { rounds }: Options): Promise<void> {
  const { root } = cluster;
  const port = cluster.node(1).router.readWrite;
  await runPgbench(port, "-i -q -s 60 -I dtGvp", root, "disable");
  const pausesMs: number[] = [];
  for (let round = 0; round < rounds; round++) {
    await cluster.settled();
    const running = runPgbench(port, "-n -N -M prepared -c 16 -j 2 -R 1500 -T 12 -l", root, "disable");
    await pause(systemClock(), 5000);
    await switchOverAndSettle(cluster);
    const { tps } = await running;
    pausesMs.push(await longestPauseMs(root));
    const [record] = await cluster.history();
    printText(
      `pause ${formatFigure(pausesMs.at(-1) ?? NaN)} ms at ${
        formatFigure(tps)
      } tps; the cluster's own gap ${record?.downtime_ms} ms\n`,
    );
  }
  print(`median ${formatFigure(median(pausesMs))} ms; the bar is 400, the goal 200`);
}

function readOptions(args: string[]): Options | null {
  const given = parseArgs(args, {
    boolean: ["help", "idle", "failover", "switchover", "stall"],
    string: ["rounds", "seconds", "clients", "command", "baseline", "sessions", "writers"],
    alias: { help: "h" },
    default: {
      rounds: "5",
      seconds: "3",
      clients: "1,16",
      sessions: "5000",
      writers: "200",
    },
  });
  if (given.help) return null;
  return {
    rounds: Number(given.rounds),
    seconds: Number(given.seconds),
    clients: given.clients.split(",").map(Number),
    command: given.command,
    baseline: given.baseline,
    isIdle: given.idle === true,
    isSwitchover: given.switchover === true,
    sessions: Number(given.sessions),
    isFailover: given.failover === true,
    isStall: given.stall === true,
    writers: Number(given.writers),
  };
}

async function main(interrupted: Promise<never>): Promise<void> {
  const options = readOptions(Deno.args);
  if (options === null) return printText(USAGE);
  if (options.isIdle) {
    return await Promise.race([interrupted, measureIdle(options.sessions)]);
  }
  if (options.isStall) return await measureStalls(options.seconds, interrupted);
  if (!options.isSwitchover && !options.isFailover) return await compareProxies(options, interrupted);
  await using cluster = await startPgCluster({
    isHandWritten: options.isFailover,
    hba: options.isFailover ? [] : ["host all postgres 127.0.0.1/32 trust"],
    areServices: true,
    parameters: {
      max_connections: `${Math.max(300, 2 * options.writers)}`,
      ...options.isSwitchover && { shared_buffers: "1GB" },
    },
  });
  const measure = options.isSwitchover ? measureSwitchovers : measureFailover;
  await Promise.race([interrupted, measure(cluster, options)]);
}

if (import.meta.main) await runBenchmark(main);
