/**
 * Measures pgbench against a primary, alternating between a direct connection, the router, and HAProxy and PgBouncer
 * if they are on PATH. --idle measures the cost of idle sessions instead. --failover measures how soon many clients
 * write again after the primary dies. --stall measures how long a hostile client holds up another.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { pause, systemClock } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { switchOverAndSettle } from "../../kits/postgres/session_kit.ts";
import { type FigureColumn, formatFigure, median, quantile, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { readUsage, sumCpuSeconds } from "../measure/usage.ts";
import { measureFailover } from "./failover.ts";
import { measureIdle } from "./idle.ts";
import { type ProxyEndpoint, startProxies } from "./proxies.ts";
import { measureStalls } from "./stall.ts";

const USAGE = `Usage: deno task bench router [options]

  --rounds N      runs of each way at each point (5)
  --seconds N     how long one lasts (3)
  --clients LIST  numbers of clients (1,8,32,128)
  --scripts LIST  of simple, prepared, tls (all three only select), tpcb (all)
  --switchover    measure instead the longest pause in a switchover, with 900 MB and 1500 transactions a second
  --idle          measure idle sessions before a server that only answers, instead
  --sessions N    how many of them (5000)
  --failover      measure instead how soon clients write again through three routers when the primary dies
  --writers N     how many of them (200)
  --stall         measure instead how long a hostile client holds up another session of its router's thread
`;

interface Options {
  readonly rounds: number;
  readonly seconds: number;
  readonly clients: readonly number[];
  readonly scripts: readonly string[];
  readonly isIdle: boolean;
  readonly isSwitchover: boolean;
  readonly isFailover: boolean;
  readonly isStall: boolean;
  readonly writers: number;
  readonly sessions: number;
}

/** The result of one run. */
interface Measured {
  readonly tps: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  /** The proxy's CPU time per 1000 transactions. */
  readonly cpuMs: number;
}

/** The minimum ratio of the router's throughput to HAProxy's. */
const BAR = 1;
const GOAL = 1.1;
const SCALE = 10;
/** The target number of latency samples per run. */
const SAMPLES = 20_000;
const COLUMNS: readonly FigureColumn[] = [
  { title: "script", width: 8, isText: true },
  { title: "clients", width: 7 },
  { title: "way", width: 10, isText: true },
  { title: "tps", width: 8 },
  { title: "p50 ms", width: 7 },
  { title: "p99 ms", width: 7 },
  { title: "CPU ms/1000", width: 11 },
  { title: "of direct", width: 9 },
  { title: "of haproxy", width: 10 },
  { title: "", width: 7, isText: true },
];
const TPS = /^tps = ([\d.]+) \(without/m;
const COUNT = /actually processed: (\d+)/;
const CONNECT = /average connection time = ([\d.]+) ms/;

async function pgbench(
  port: number,
  words: readonly string[],
  directory: string,
  sslMode = "disable",
): Promise<string> {
  const place = ["-h", "127.0.0.1", "-p", `${port}`, "-U", "postgres"];
  const { success, code, stdout, stderr } = await new Deno.Command("pgbench", {
    args: [...words, ...place, "postgres"],
    cwd: directory,
    env: { PGSSLMODE: sslMode },
    stdin: "null",
  }).output();
  const text = new TextDecoder().decode(stdout);
  if (success) return text;
  const why = new TextDecoder().decode(stderr);
  throw new Error(`pgbench failed (${code}) ${words.join(" ")}: ${why}${text}`);
}

async function runOnce(
  { port, pid }: ProxyEndpoint,
  script: string,
  clients: number,
  { seconds }: Options,
  directory: string,
  expected: number,
): Promise<Measured> {
  const pids = pid === null ? [] : [pid];
  const sampling = Math.min(1, SAMPLES / Math.max(1, expected));
  const beforeS = sumCpuSeconds(await readUsage(pids));
  const text = await pgbench(
    port,
    [
      "-n",
      "-M",
      script === "simple" || script === "tls" ? "simple" : "prepared",
      ...script === "tpcb" ? [] : ["-S"],
      ...["-c", `${clients}`, "-j", `${Math.min(2, clients)}`],
      ...["-T", `${seconds}`, "-l", `--sampling-rate=${sampling.toFixed(6)}`],
    ],
    directory,
    script === "tls" ? "require" : "disable",
  );
  const usedS = sumCpuSeconds(await readUsage(pids)) - beforeS;
  const count = Number(COUNT.exec(text)?.[1]);
  const tookMs = (await takeLog(directory)).map(([, , us = 0]) => us / 1000);
  return {
    tps: Number(TPS.exec(text)?.[1]),
    p50Ms: quantile(tookMs, 0.5),
    p99Ms: quantile(tookMs, 0.99),
    cpuMs: usedS * 1e6 / count,
  };
}

/** Reads and removes what pgbench has logged. The third field is how long a transaction took, in µs. */
async function takeLog(directory: string): Promise<number[][]> {
  const lines: string[] = [];
  for await (const { name } of Deno.readDir(directory)) {
    if (!name.startsWith("pgbench_log.")) continue;
    lines.push(await Deno.readTextFile(`${directory}/${name}`));
    await Deno.remove(`${directory}/${name}`);
  }
  return lines.join("").split("\n").filter(Boolean).map((line) => line.split(" ").map(Number));
}

/** Measures every endpoint in each round, rotating their order. */
async function measurePoint(
  ways: readonly ProxyEndpoint[],
  script: string,
  clients: number,
  options: Options,
  directory: string,
): Promise<void> {
  const results = new Map(ways.map((way) => [way, [] as Measured[]]));
  for (let round = 0; round < options.rounds; round++) {
    for (const at of ways.keys()) {
      const way = ways[(at + round) % ways.length];
      const known = way && results.get(way);
      if (!way || !known) continue;
      const expected = (known[0]?.tps ?? SAMPLES) * options.seconds;
      known.push(await runOnce(way, script, clients, options, directory, expected));
    }
  }
  const tpsOf = (name: string): readonly number[] =>
    [...results].find(([way]) => way.name === name)?.[1].map(({ tps }) => tps) ?? [];
  for (const [way, all] of results) {
    const of = (name: string): number => median(all.map(({ tps }, at) => tps / (tpsOf(name)[at] ?? NaN)));
    const middle = (key: keyof Measured): number => median(all.map((one) => one[key]));
    printText(tableRow(COLUMNS, [
      script,
      `${clients}`,
      way.name,
      formatFigure(middle("tps")),
      formatFigure(middle("p50Ms"), 3),
      formatFigure(middle("p99Ms"), 3),
      way.pid === null ? "" : formatFigure(middle("cpuMs"), 1),
      formatFigure(of("direct"), 3),
      formatFigure(of("haproxy"), 3),
      way.name === "router" ? verdict(of("haproxy")) : "",
    ]));
  }
}

function verdict(ratio: number): string {
  if (!Number.isFinite(ratio)) return "";
  if (ratio >= GOAL) return "goal";
  return ratio >= BAR ? "reached" : "missed";
}

/** Measures the time to establish a connection. */
async function measureConnecting(
  ways: readonly ProxyEndpoint[],
  { rounds }: Options,
  directory: string,
): Promise<void> {
  const results = new Map(ways.map((way) => [way, [] as number[]]));
  for (let round = 0; round < rounds; round++) {
    for (const [way, tookMs] of results) {
      const words = ["-n", "-S", "-C", "-c", "1", "-T", "1"];
      const text = await pgbench(way.port, words, directory);
      tookMs.push(Number(CONNECT.exec(text)?.[1]));
    }
  }
  const parts = [...results].map(([{ name }, tookMs]) => `${name} ${formatFigure(median(tookMs), 3)}`);
  print(`\nms until a new connection stands: ${parts.join(", ")}`);
}

async function measure(cluster: PgCluster, options: Options, interrupted: Promise<never>): Promise<void> {
  const { primary } = await cluster.settled();
  const { pid } = primary.agent.process();
  const directory = await Deno.makeTempDir({ prefix: "pgraft-bench-" });
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const proxies = await startProxies(primary.port, directory);
  for (const proxy of proxies) stack.use(proxy);
  const done = (): Promise<void> => Promise.resolve();
  const ways: ProxyEndpoint[] = [
    { name: "direct", port: primary.port, pid: null, [Symbol.asyncDispose]: done },
    { name: "router", port: primary.router.readWrite, pid, [Symbol.asyncDispose]: done },
    ...proxies,
  ];
  await pgbench(primary.port, ["-i", "-q", "-s", `${SCALE}`], directory);
  printText(tableHead(COLUMNS));
  for (const script of options.scripts) {
    for (const clients of options.clients) {
      const point = measurePoint(
        ways.filter(({ name }) => script !== "tls" || name !== "pgbouncer"),
        script,
        clients,
        options,
        directory,
      );
      await Promise.race([interrupted, point]);
    }
  }
  await measureConnecting(ways, options, directory);
  printText(
    `\nMedians of ${options.rounds} runs of ${options.seconds} s; ratios are medians of the rounds' own. CPU is that of` +
      `\nthe process in between: of the router the whole agent's. The bar is ${BAR} of HAProxy, the goal ${GOAL}.\n`,
  );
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
  await pgbench(port, ["-i", "-q", "-s", "60", "-I", "dtGvp"], root);
  const pausesMs: number[] = [];
  for (let round = 0; round < rounds; round++) {
    await cluster.settled();
    const running = pgbench(port, "-n -N -M prepared -c 16 -j 2 -R 1500 -T 12 -l".split(" "), root);
    await pause(systemClock(), 5000);
    await switchOverAndSettle(cluster);
    const tps = TPS.exec(await running)?.[1];
    pausesMs.push(await longestPauseMs(root));
    const [record] = await cluster.history();
    printText(
      `pause ${formatFigure(pausesMs.at(-1) ?? NaN)} ms at ${
        formatFigure(Number(tps))
      } tps; the cluster's own gap ${record?.downtime_ms} ms\n`,
    );
  }
  print(`median ${formatFigure(median(pausesMs))} ms; the bar is 400, the goal 200`);
}

function readOptions(args: string[]): Options | null {
  const given = parseArgs(args, {
    boolean: ["help", "idle", "failover", "switchover", "stall"],
    string: ["rounds", "seconds", "clients", "scripts", "sessions", "writers"],
    alias: { help: "h" },
    default: {
      rounds: "5",
      seconds: "3",
      clients: "1,8,32,128",
      scripts: "simple,prepared,tls,tpcb",
      sessions: "5000",
      writers: "200",
    },
  });
  if (given.help) return null;
  return {
    rounds: Number(given.rounds),
    seconds: Number(given.seconds),
    clients: given.clients.split(",").map(Number),
    scripts: given.scripts.split(","),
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
  await using cluster = await startPgCluster({
    isHandWritten: options.isFailover,
    hba: options.isFailover ? [] : ["host all postgres 127.0.0.1/32 trust"],
    areServices: true,
    parameters: {
      max_connections: `${Math.max(300, 2 * options.writers)}`,
      ...options.isSwitchover && { shared_buffers: "1GB" },
    },
  });
  if (options.isSwitchover) {
    return await Promise.race([interrupted, measureSwitchovers(cluster, options)]);
  }
  if (options.isFailover) {
    const measuring = measureFailover(cluster, options);
    return await Promise.race([interrupted, measuring]);
  }
  await measure(cluster, options, interrupted);
}

if (import.meta.main) await runBenchmark(main);
