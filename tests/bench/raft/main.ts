/**
 * Measures replicated puts and linearizable reads over HTTP, on the leader and on a follower of three node processes
 * with fsync. If etcd is on PATH, it gets the same load for comparison.
 *
 * If wrk is on PATH, it generates the load. It corrects the latencies of both systems for coordinated omission.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { print, printText } from "../../kits/base/print.ts";
import { startCluster } from "../../kits/nodes/mod.ts";
import { startEtcd } from "../measure/etcd.ts";
import { type FigureColumn, formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { readUsage, sumCpuSeconds, type Usage } from "../measure/usage.ts";
import { isOnPath, type LoadFigures, type LoadKind, type LoadProgram, type LoadSystem, runLoad } from "./load.ts";
import { KEYS } from "./load_client.ts";

/** A pgraft or etcd cluster under measurement. */
interface BenchCluster extends AsyncDisposable {
  /** The name in the results. */
  readonly name: LoadSystem;
  /** The processes whose CPU time and memory count. */
  readonly pids: readonly number[];
  /** The bearer token, or null if none is needed. */
  readonly token: string | null;
  /** Returns the API address of the leader or of the first follower. */
  api(role: "leader" | "follower"): Promise<string>;
}

const USAGE = `Usage: deno task bench raft [options]

  --rounds N         rounds whose median is printed (3)
  --seconds N        how long each load lasts (4)
  --warm N           requests of each load before what is measured of it (50000)
  --connections LIST how many at a time (1,16,64,256)
  --loads LIST       of put:leader, put:follower, get:leader, get:follower (all)
  --dir DIR          where the nodes' stores are made (the working directory)
  --command WORDS    the program under test, up to "serve" (from source)
  --only NAME        pgraft or etcd alone
`;

interface Options {
  readonly rounds: number;
  readonly seconds: number;
  readonly warmRequests: number;
  readonly connections: readonly number[];
  readonly loads: readonly string[];
  readonly dir: string;
  readonly command: string | undefined;
  readonly only: string | undefined;
}

/** The results of one load, per round. */
interface Measured {
  readonly figures: LoadFigures[];
  readonly cpuPer1000: number[];
}

const ALL_LOADS = ["put:leader", "put:follower", "get:leader", "get:follower"];
const FILLING_CONNECTIONS = 64;
const MAX_FILLING_SECONDS = 60;
const COLUMNS: readonly FigureColumn[] = [
  { title: "load", width: 14, isText: true },
  { title: "conns", width: 5 },
  { title: "", width: 6, isText: true },
  { title: "per s", width: 8 },
  { title: "p50 ms", width: 8 },
  { title: "p99 ms", width: 8 },
  { title: "max ms", width: 8 },
  { title: "CPU s/1000", width: 10 },
  { title: "35-60 ms", width: 8 },
  { title: "errors", width: 6 },
];

function readOptions(args: string[]): Options | null {
  const given = parseArgs(args, {
    boolean: ["help"],
    string: [...["rounds", "seconds", "warm", "connections", "loads"] as const, ...["dir", "command", "only"] as const],
    alias: { help: "h" },
    default: {
      rounds: "3",
      seconds: "4",
      warm: "50000",
      connections: "1,16,64,256",
      loads: ALL_LOADS.join(","),
      dir: ".",
    },
  });
  if (given.help) return null;
  return {
    rounds: Number(given.rounds),
    seconds: Number(given.seconds),
    warmRequests: Number(given.warm),
    connections: given.connections.split(",").map(Number),
    loads: given.loads.split(","),
    dir: given.dir,
    command: given.command,
    only: given.only,
  };
}

async function startOurs(options: Options, dir: string): Promise<BenchCluster> {
  const cluster = await startCluster({
    directory: dir,
    // Run at the same CPU priority as etcd.
    flags: { "node-nice": "0" },
    ...(options.command === undefined ? {} : { command: options.command.split(" ") }),
  });
  const leader = await cluster.leader();
  return {
    name: "pgraft",
    pids: cluster.nodes.map((node) => node.process().pid),
    token: leader.token,
    api: async (role) => {
      const now = await cluster.leader();
      if (now !== leader) {
        print(`The leader changed to node ${now.id}`);
      }
      const follower = cluster.nodes.find((node) => node !== now) ?? now;
      return role === "leader" ? now.api : follower.api;
    },
    [Symbol.asyncDispose]: () => cluster[Symbol.asyncDispose](),
  };
}

async function startSubjects(options: Options, dir: string, stack: AsyncDisposableStack): Promise<BenchCluster[]> {
  const subjects: BenchCluster[] = [];
  if (options.only !== "etcd") {
    subjects.push(stack.use(await startOurs(options, dir)));
  }
  if (options.only === "pgraft") return subjects;
  if (isOnPath("etcd")) subjects.push({ ...stack.use(await startEtcd(dir)), name: "etcd", token: null });
  else print("etcd is not installed, so no ratio is printed");
  return subjects;
}

/** Puts every key, because a read of a missing one gets 404 from pgraft, which counts as an error. */
async function fill(subjects: readonly BenchCluster[], program: LoadProgram, options: Options): Promise<void> {
  const load = { connections: FILLING_CONNECTIONS, seconds: options.seconds, seed: 0 };
  for (const subject of subjects) {
    for (const role of ["leader", "follower"] as const) {
      const api = await subject.api(role);
      const to = { ...load, system: subject.name, api, token: subject.token, order: "walk" } as const;
      for (let seconds = options.seconds;; seconds *= 2) {
        const { requests } = await runLoad(program, { ...to, kind: "put", seconds });
        if (requests >= KEYS + FILLING_CONNECTIONS) break;
        if (seconds >= MAX_FILLING_SECONDS) {
          throw new Error(`${subject.name} took only ${requests} puts in ${seconds} s`);
        }
      }
      await runLoad(program, { ...to, kind: "get" });
    }
  }
}

/**
 * Measures one load, alternating between the clusters in each round so that noise affects them equally. A warm-up
 * comes first: V8 recompiles for each new load, which a long-running node has already done.
 */
async function measureLoad(
  subjects: readonly BenchCluster[],
  program: LoadProgram,
  options: Options,
  load: string,
  connections: number,
): Promise<Measured[]> {
  const [kind, role] = parseLoad(load);
  const run = async (subject: BenchCluster, seconds: number, seed: number): Promise<LoadFigures> => {
    const api = await subject.api(role);
    const { name: system, token } = subject;
    const order = "random";
    return await runLoad(program, { system, api, token, kind, order, connections, seconds, seed });
  };
  for (const subject of subjects) {
    for (let left = options.warmRequests; left > 0;) {
      const { requests } = await run(subject, options.seconds, 0);
      if (requests === 0) throw new Error(`${subject.name} answers nothing`);
      left -= requests;
    }
  }
  const measured = subjects.map(() => ({ figures: [], cpuPer1000: [] }));
  for (let seed = 1; seed <= options.rounds; seed++) {
    for (const [at, subject] of subjects.entries()) {
      const before = await readUsage(subject.pids);
      const figures = await run(subject, options.seconds, seed);
      const after = await readUsage(subject.pids);
      const cpuSeconds = sumCpuSeconds(after) - sumCpuSeconds(before);
      const one: Measured | undefined = measured[at];
      one?.figures.push(figures);
      one?.cpuPer1000.push(cpuSeconds / figures.requests * 1000);
    }
  }
  return measured;
}

function parseLoad(load: string): [LoadKind, "leader" | "follower"] {
  const [kind, role] = load.split(":");
  if ((kind === "put" || kind === "get") && (role === "leader" || role === "follower")) {
    return [kind, role];
  }
  throw new Error(`No load ${load}; loads are ${ALL_LOADS.join(", ")}`);
}

/** Summarizes the rounds as medians, except for the total of errors and the highest maximum. */
function summarise({ figures, cpuPer1000 }: Measured): Summary {
  const middle = (name: keyof LoadFigures): number => median(figures.map((one) => one[name]));
  return {
    perSecond: middle("perSecond"),
    p50Ms: middle("p50Ms"),
    p99Ms: middle("p99Ms"),
    maxMs: Math.max(...figures.map(({ maxMs }) => maxMs)),
    cpuPer1000: median(cpuPer1000),
    cliffShare: middle("cliffShare"),
    errors: figures.reduce((sum, { errors }) => sum + errors, 0),
  };
}

interface Summary {
  readonly perSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly maxMs: number;
  readonly cpuPer1000: number;
  readonly cliffShare: number;
  readonly errors: number;
}

function summaryRow(name: string, one: Summary, label: string[]): string {
  return tableRow(COLUMNS, [
    ...label,
    name,
    formatFigure(one.perSecond),
    formatFigure(one.p50Ms, 2),
    formatFigure(one.p99Ms, 2),
    formatFigure(one.maxMs, 1),
    formatFigure(one.cpuPer1000, 3),
    `${formatFigure(one.cliffShare * 100, 2)}%`,
    formatFigure(one.errors),
  ]);
}

function ratioRow(ours: Summary, theirs: Summary): string {
  const ratio = (name: keyof Summary): string => `${formatFigure(ours[name] / theirs[name], 2)}x`;
  return tableRow(COLUMNS, [
    ...["", "", "ratio"],
    ratio("perSecond"),
    ratio("p50Ms"),
    ratio("p99Ms"),
    ratio("maxMs"),
    ratio("cpuPer1000"),
  ]);
}

async function measureAll(subjects: readonly BenchCluster[], program: LoadProgram, options: Options): Promise<void> {
  await fill(subjects, program, options);
  printText(tableHead(COLUMNS));
  for (const load of options.loads) {
    for (const connections of options.connections) {
      const summaries = (await measureLoad(...[subjects, program, options, load, connections] as const)).map(summarise);
      for (const [at, one] of summaries.entries()) {
        const label = at === 0 ? [load, String(connections)] : ["", ""];
        printText(summaryRow(subjects[at]?.name ?? "", one, label));
      }
      const [ours, theirs] = summaries;
      if (ours && theirs) printText(ratioRow(ours, theirs));
    }
  }
  for (const { name, pids } of subjects) {
    printText(memoryLine(name, await readUsage(pids)));
  }
}

function memoryLine(name: string, usages: readonly Usage[]): string {
  const megabytes = usages.map(({ residentBytes }) => formatFigure(residentBytes / 1_000_000));
  return `Resident memory of ${name}'s nodes: ${megabytes.join(", ")} MB\n`;
}

async function main(interrupted: Promise<never>): Promise<void> {
  const options = readOptions(Deno.args);
  if (options === null) return printText(USAGE);
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ dir: options.dir, prefix: ".bench-" });
  // Nodes that root starts run as PostgreSQL's user.
  await Deno.chmod(dir, 0o755);
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const subjects = await startSubjects(options, dir, stack);
  if (subjects.length === 0) return;
  const program = isOnPath("wrk") ? "wrk" : "deno";
  print(
    `${options.rounds} rounds of ${options.seconds} s; load by ${program}; ` + `medians, of the maximum the largest`,
  );
  await Promise.race([interrupted, measureAll(subjects, program, options)]);
}

if (import.meta.main) await runBenchmark(main);
