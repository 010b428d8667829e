/**
 * Measures write downtime when the leader of three nodes is killed, is frozen or transfers leadership. A client
 * writes every few milliseconds, round-robin through the surviving nodes. For a kill or a freeze, downtime runs from
 * the signal to the next acknowledged put. Writes may continue during a transfer, so there it is the longest gap
 * between acknowledgements.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { type Clock, systemClock } from "../../../base/mod.ts";
import { type ClusterNode, type NodeCluster, startCluster, until } from "../../kits/nodes/mod.ts";
import { type FigureColumn, formatFigure, quantile, tableHead, tableRow } from "../measure/figures.ts";
import { printToTerminal, runBenchmark } from "../measure/terminal.ts";
import { type Acknowledged, longestWriteGap, startWriteProbe, type WriteProbe } from "../measure/write_probe.ts";

const USAGE = `Usage: deno task bench election [options]

  --rounds N       rounds of each fault (20)
  --faults LIST    of kill, freeze, transfer (all)
  --dir DIR        where the nodes' stores are made (the working directory)
  --command WORDS  the program under test, up to "serve" (from source)
`;

interface Options {
  readonly rounds: number;
  readonly faults: readonly string[];
  readonly dir: string;
  readonly command: string | undefined;
}

/** A fault of the leader. When the round ends, the node is running or restarting. */
interface Fault {
  readonly name: string;
  readonly barMs: number;
  /** Measures one round; returns milliseconds. */
  run(round: Round): Promise<number>;
}

interface Round {
  readonly cluster: NodeCluster;
  readonly leader: ClusterNode;
  readonly survivors: readonly ClusterNode[];
}

const FIRST_WRITES = 20;
const GAP_TIMEOUT_MS = 30_000;
const clock: Clock = systemClock();
const COLUMNS: readonly FigureColumn[] = [
  { title: "leader's fault", width: 14, isText: true },
  { title: "rounds", width: 6 },
  { title: "median", width: 8 },
  { title: "p95", width: 8 },
  { title: "max ms", width: 8 },
  { title: "bar", width: 8 },
  { title: "", width: 8, isText: true },
];

const FAULTS: readonly Fault[] = [
  { name: "kill", barMs: 150, run: runKill },
  { name: "freeze", barMs: 1600, run: runFreeze },
  { name: "transfer", barMs: 50, run: runTransfer },
];

/** Starts writing through the nodes and waits for the first acknowledgements. */
async function startWriting(nodes: readonly ClusterNode[]): Promise<WriteProbe> {
  const clients = nodes.map(({ client }) => client);
  const probe = startWriteProbe({ clients, clock });
  await until(() => probe.acknowledged().length >= FIRST_WRITES || null, {
    what: `${FIRST_WRITES} puts are acknowledged`,
  });
  return probe;
}

/** Waits for an acknowledged put sent after `sinceMs`. An earlier put may have committed before the fault. */
function firstSentAfter(probe: WriteProbe, sinceMs: number): Promise<Acknowledged> {
  return until(() => probe.acknowledged().find(({ sentMs }) => sentMs > sinceMs) ?? null, {
    what: "a put is acknowledged again",
    timeoutMs: GAP_TIMEOUT_MS,
  });
}

async function measureLoss({ survivors }: Round, fault: () => void): Promise<number> {
  await using probe = await startWriting(survivors);
  const startMs = clock.nowMs();
  fault();
  return (await firstSentAfter(probe, startMs)).ackMs - startMs;
}

async function runKill(round: Round): Promise<number> {
  const { leader } = round;
  const gapMs = await measureLoss(round, () => leader.process().signal("SIGKILL"));
  await leader.kill();
  leader.restart();
  return gapMs;
}

async function runFreeze(round: Round): Promise<number> {
  try {
    return await measureLoss(round, () => round.leader.freeze());
  } finally {
    round.leader.thaw();
  }
}

async function runTransfer({ cluster, leader }: Round): Promise<number> {
  await using probe = await startWriting(cluster.nodes);
  const startMs = clock.nowMs();
  const answer = await leader.client.request("POST", "/v1/transfer", {});
  const endMs = clock.nowMs();
  if (answer.kind !== "ok") {
    throw new Error(`The transfer failed: ${answer.code}, ${answer.detail}`);
  }
  await firstSentAfter(probe, endMs);
  return longestWriteGap(probe.acknowledged(), startMs, endMs).lengthMs;
}

async function runRounds(cluster: NodeCluster, fault: Fault, rounds: number): Promise<void> {
  const timesMs: number[] = [];
  for (let round = 0; round < rounds; round++) {
    await cluster.ready();
    const leader = await cluster.leader();
    const survivors = cluster.nodes.filter((node) => node !== leader);
    timesMs.push(await fault.run({ cluster, leader, survivors }));
  }
  const middleMs = quantile(timesMs, 0.5);
  await printToTerminal(tableRow(COLUMNS, [
    fault.name,
    String(timesMs.length),
    formatFigure(middleMs),
    formatFigure(quantile(timesMs, 0.95)),
    formatFigure(quantile(timesMs, 1)),
    formatFigure(fault.barMs),
    middleMs <= fault.barMs ? "reached" : "missed",
  ]));
}

function readOptions(args: string[]): Options | null {
  const given = parseArgs(args, {
    boolean: ["help"],
    string: ["rounds", "faults", "dir", "command"],
    alias: { help: "h" },
    default: { rounds: "20", faults: FAULTS.map(({ name }) => name).join(","), dir: "." },
  });
  if (given.help) return null;
  return { rounds: Number(given.rounds), faults: given.faults.split(","), dir: given.dir, command: given.command };
}

async function measureAll(cluster: NodeCluster, options: Options): Promise<void> {
  await printToTerminal(tableHead(COLUMNS));
  for (const fault of FAULTS) {
    if (!options.faults.includes(fault.name)) continue;
    await runRounds(cluster, fault, options.rounds);
  }
}

async function main(interrupted: Promise<never>): Promise<void> {
  const options = readOptions(Deno.args);
  if (options === null) return await printToTerminal(USAGE);
  await using cluster = await startCluster({
    directory: options.dir,
    ...(options.command === undefined ? {} : { command: options.command.split(" ") }),
  });
  await Promise.race([interrupted, measureAll(cluster, options)]);
}

if (import.meta.main) await runBenchmark(main);
