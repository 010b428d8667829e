/**
 * Does each operation twice in one run, by pgraft and by hand, on the same data and under the same load.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { parseArgs } from "@std/cli";
import { join } from "node:path";
import { forEachInParallel, numbersBetween, sendSignal } from "../../../base/mod.ts";
import { buildBundle } from "../../../deploy/packaging/bundle.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";
import { print, printText } from "../../kits/base/print.ts";
import { startProcess } from "../../kits/nodes/mod.ts";
import {
  type Ledger,
  LEDGER_TABLE,
  SHORT_TIMEOUTS,
  startLedger,
  type WireConnection,
} from "../../kits/postgres/mod.ts";
import { findProgram, runTool } from "../../kits/programs.ts";
import { TRACE_FLAGS } from "../failover/trace.ts";
import { type FigureColumn, formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { readUsage } from "../measure/usage.ts";
import { longestWriteGap } from "../measure/write_gap.ts";
import { ByHand } from "./by_hand.ts";
import { ByPgraft } from "./by_pgraft.ts";
import type { Contender } from "./contender.ts";
import { ask, connectAt, HOST, LONG_MS, poll } from "./sql.ts";

const USAGE = `Usage: deno task bench operations [options]

  --only LIST    of failover (with the return of the crashed primary), switchover, power, clone; and, for pgraft alone,
                 idle and crowd (a switchover with idle sessions)
                 (failover,switchover,power,clone)
  --rounds N     how often each is done (5)
  --clones N     how many of those rounds have a clone (5)
  --scale N      pgbench's scale; 60 is 900 MB (60)
  --copies N     further databases, each a copy of pgbench's, which the load does not touch (0)
  --tables N     further tables, in 20 databases (100)
  --members N    the servers (3)
  --sessions N   the idle sessions of crowd (2000)
  --rate N       pgbench's transactions a second (500)
  --seconds N    how long it runs before each operation, after a checkpoint (10)
  --reloads N    1 loads pgbench's tables again after that checkpoint, so that recovery has all of their WAL (0)
  --alone        do nothing by hand, as for a comparison of two builds
  --apart        do all by pgraft first, and then all by hand, which needs half of the disk space
  --trace        draw pgraft's steps in each operation's median round
  --command FILE the program under test (a new bundle)
  --dir DIR      where the servers' directories are made (the machine's place for temporary files)
`;

const DATABASES = 20;
const TABLES_PER_COMMIT = 100;
const ROWS = 50;
const BUSY_SESSIONS = 16;
const IDLE = { settleSeconds: 30, seconds: 30 };
/** The same rounds of pgraft, against plain servers that share the disk and the processors as its nodes do. */
const POWER_OF_ALL = "power, all";
const COLUMNS: readonly FigureColumn[] = [
  { title: "operation", width: 11, isText: true },
  { title: "pgraft ms", width: 10 },
  { title: "floor ms", width: 10 },
  { title: "ratio", width: 6 },
  { title: "bar", width: 4 },
  { title: " rounds", width: 0, isText: true },
];
const BARS: Readonly<Record<string, number>> = { failover: 2, return: 1.2, switchover: 2, power: 1.5, crowd: 2 };

const DEFAULTS = {
  rounds: 5,
  clones: 5,
  scale: 60,
  copies: 0,
  tables: 100,
  members: 3,
  sessions: 2000,
  rate: 500,
  seconds: 10,
  reloads: 0,
};

type Options = Readonly<Record<keyof typeof DEFAULTS, number>>;

/** The span of time that an operation took. */
interface Span {
  readonly startMs: number;
  readonly ms: number;
}

type Operation = (contender: Contender, options: Options) => Promise<Record<string, Span>>;

function pass(seconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, seconds * 1000));
}

function loginTo(port: number, database = "postgres"): string[] {
  return ["-h", HOST, "-p", String(port), "-U", "postgres", database];
}

async function loadTables(port: number, scale: number, database?: string): Promise<void> {
  await runTool([findProgram("pgbench"), "-iq", "-s", String(scale), ...loginTo(port, database)]);
}

async function fill(contender: Contender, { scale, copies, tables }: Options): Promise<void> {
  const port = await contender.primaryPort();
  if (copies > 0) {
    await ask(port, "create database copy0");
    await loadTables(port, scale, "copy0");
    using session = await connectAt(port);
    for (const at of numbersBetween(1, copies)) {
      await session.query(`create database copy${at} template copy0 strategy file_copy`, LONG_MS);
    }
  }
  await loadTables(port, scale);
  await ask(port, `create table if not exists ${LEDGER_TABLE} (writer int, number int)`);
  for (const database of numbersBetween(0, DATABASES)) {
    await ask(port, `create database more${database}`);
    using session = await connectAt(port, `more${database}`);
    await session.query("set synchronous_commit = off");
    const statements = [...numbersBetween(0, tables / DATABASES)].map((at) =>
      `create table t${at} (id int primary key);`
    );
    while (statements.length > 0) await session.query(statements.splice(0, TABLES_PER_COMMIT).join(""), LONG_MS);
  }
}

/** Runs pgbench until it is disposed of, or its server ends. */
async function startLoad(contender: Contender, { rate }: Options): Promise<AsyncDisposable> {
  const args = ["-n", "-c", "8", "-R", String(rate), "-T", "86400", ...loginTo(await contender.primaryPort())];
  return startProcess({ name: "pgbench", command: findProgram("pgbench"), args });
}

async function untilAllStream(contender: Contender, { members }: Options, also = "true"): Promise<void> {
  const sql = `select count(*) from pg_stat_replication where state = 'streaming' and ${also}`;
  using session = await connectAt(await contender.primaryPort());
  await poll(async () => (await session.query(sql, LONG_MS)).rows[0]?.[0] === String(members - 1) || null, 20);
}

/** The share of the processors' time in which they had nothing to do, for each load so far. */
const freeShares: number[] = [];

async function readTicks(): Promise<{ free: number; all: number }> {
  const [line = ""] = (await Deno.readTextFile("/proc/stat")).split("\n");
  const ticks = line.split(/ +/).slice(1, 9).map(Number);
  return { free: (ticks[3] ?? 0) + (ticks[4] ?? 0), all: ticks.reduce((sum, one) => sum + one) };
}

async function checkpointAll(contender: Contender, options: Options): Promise<void> {
  await contender.settle();
  await ask(await contender.primaryPort(), "checkpoint");
  await untilAllStream(contender, options, "replay_lsn >= (select checkpoint_lsn from pg_control_checkpoint())");
  for (const host of contender.hosts()) if ("port" in host) await ask(host.port, "checkpoint");
}

/** Gives every operation the same start: all servers have made a checkpoint, and then had the load for a while. */
async function prepare(contender: Contender, options: Options): Promise<AsyncDisposable> {
  await checkpointAll(contender, options);
  if (options.reloads > 0) await loadTables(await contender.primaryPort(), options.scale);
  const load = await startLoad(contender, options);
  const before = await readTicks();
  await pass(options.seconds);
  const after = await readTicks();
  freeShares.push((after.free - before.free) / (after.all - before.all));
  return load;
}

/** The longest time without a commit that began before `untilMs`. */
async function pauseOf(ledger: Ledger, fromMs: number, untilMs = Infinity): Promise<Span> {
  await ledger.untilAcknowledged(ROWS, LONG_MS);
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  const { lengthMs, endMs } = longestWriteGap(
    acknowledged.map((row) => ({ ...row, ackMs: row.endMs })),
    fromMs,
    untilMs,
  );
  return { startMs: endMs - lengthMs, ms: lengthMs };
}

async function requireRows(contender: Contender, ledger: Ledger): Promise<void> {
  await ledger.stop();
  using session = await connectAt(await contender.primaryPort());
  const found = new Set((await session.query(`delete from ${LEDGER_TABLE} returning writer, number`)).rows.map(String));
  const lost = ledger.rows().filter((row) =>
    row.outcome === "acknowledged" && !found.has(`${row.writer},${row.number}`)
  );
  if (lost.length > 0) throw new Error(`Acknowledged rows are lost: ${JSON.stringify(lost)}`);
}

async function startWriter(contender: Contender): Promise<Ledger> {
  const ledger = startLedger({ ...SHORT_TIMEOUTS, statementMs: LONG_MS, hosts: contender.hosts(), writers: 1 });
  await ledger.untilAcknowledged(ROWS);
  return ledger;
}

/** Leaves the primary with a commit that no standby has, so that its return always takes a rewind. */
async function diverge(port: number): Promise<void> {
  using session = await connectAt(port);
  for (const [pid] of (await session.query("select pid from pg_stat_replication")).rows) {
    sendSignal(Number(pid), "SIGSTOP");
  }
  await session.query(`set synchronous_commit = local; insert into ${LEDGER_TABLE} values (0, 0)`);
}

async function time(run: () => Promise<void>): Promise<Span> {
  const startMs = performance.now();
  await run();
  return { startMs, ms: performance.now() - startMs };
}

const OPERATIONS: Readonly<Record<string, Operation>> = {
  async failover(contender, options): Promise<Record<string, Span>> {
    await using _load = await prepare(contender, options);
    await using ledger = await startWriter(contender);
    await diverge(await contender.primaryPort());
    const startMs = await contender.killPrimary();
    const pause = await pauseOf(ledger, startMs);
    await requireRows(contender, ledger);
    await using _again = await startLoad(contender, options);
    return {
      failover: { startMs, ms: pause.startMs + pause.ms - startMs },
      return: await time(() => contender.rejoin().then(() => untilAllStream(contender, options))),
    };
  },
  async switchover(contender, options): Promise<Record<string, Span>> {
    await using _load = await prepare(contender, options);
    await using ledger = await startWriter(contender);
    const { startMs, ms } = await time(() => contender.switchOver());
    const switchover = await pauseOf(ledger, startMs, startMs + ms);
    await requireRows(contender, ledger);
    return { switchover };
  },
  async power(contender, options): Promise<Record<string, Span>> {
    await using _load = await prepare(contender, options);
    await contender.killAll();
    return { power: await time(() => contender.powerOn()) };
  },
  async clone(contender, options): Promise<Record<string, Span>> {
    await using _load = await prepare(contender, options);
    return { clone: await time(() => contender.clone().then(() => untilAllStream(contender, options))) };
  },
};

/** The pause of busy sessions in a switchover, beside so many idle ones. All go through the routers. */
async function switchOverInCrowd(pgraft: ByPgraft, sessions: number): Promise<Span> {
  await pgraft.settle();
  const { nodes } = pgraft.cluster;
  const port = await pgraft.primaryPort();
  await poll(async () => Number(await ask(port, "select count(*) from pg_stat_activity")) < ROWS || null, 500);
  using stack = new DisposableStack();
  const idle: WireConnection[] = [];
  await forEachInParallel(numbersBetween(0, sessions), 8, async (at) => {
    const session = stack.use(await connectAt(nodes[at % nodes.length]?.router.readWrite ?? 0));
    await session.query("set work_mem = '5MB'");
    idle.push(session);
  });
  const hosts = pgraft.cluster.routers();
  await using ledger = startLedger({ hosts, writers: BUSY_SESSIONS, everyMs: 20, spread: true, statementMs: LONG_MS });
  await ledger.untilAcknowledged(10 * ROWS);
  const { startMs, ms } = await time(() => pgraft.switchOver());
  await ledger.untilAcknowledged(10 * ROWS, LONG_MS);
  const pauses = [...Map.groupBy(ledger.rows(), ({ writer }) => writer).values()].map((rows) =>
    Math.max(...rows.filter(({ endMs }) => endMs >= startMs).map(({ sentMs, endMs }) => endMs - sentMs))
  );
  const failed = ledger.rows().filter(({ outcome }) => outcome !== "acknowledged");
  if (failed.length > 0) print(`${failed.length} statements failed: ${failed[0]?.why}`);
  await requireRows(pgraft, ledger);
  const ended: string[] = [];
  await forEachInParallel(idle, 8, async (session) => {
    const answer = await session.query("show work_mem", LONG_MS).catch((error) => void ended.push(error.message));
    if (answer) assertEquals(answer.rows, [["5MB"]]);
  });
  print(
    `With ${sessions} idle sessions, the command took ${formatFigure(ms)} ms, and ${ended.length} ended`,
  );
  for (const why of new Set(ended)) print(`  ${why}`);
  return { startMs: startMs + ms - median(pauses), ms: median(pauses) };
}

async function measureIdle({ cluster }: ByPgraft): Promise<string> {
  await cluster.transferLeadership((await cluster.settled()).primary.agent);
  await pass(IDLE.settleSeconds);
  const pids = cluster.nodes.map(({ agent }) => agent.process().pid);
  const before = await readUsage(pids);
  await pass(IDLE.seconds);
  const texts = (await readUsage(pids)).map(({ cpuSeconds, residentBytes }, at) =>
    `${formatFigure(100 * (cpuSeconds - (before[at]?.cpuSeconds ?? 0)) / IDLE.seconds, 2)} % ` +
    `${formatFigure(residentBytes / 1e6)} MB`
  );
  return `Idle nodes, of a core and resident: ${texts.join(", ")}\n`;
}

/** The rounds of one operation. */
interface Rounds {
  readonly pgraft: { readonly ms: number; readonly trace: string }[];
  readonly floorMs: number[];
}

function formatResults(results: ReadonlyMap<string, Rounds>): string {
  const list = (values: readonly number[]): string => values.map((ms) => formatFigure(ms)).join(" ");
  const rows = [...results].map(([name, { pgraft, floorMs }]) => {
    const ownMs = pgraft.map(({ ms }) => ms);
    const figures = [median(ownMs), median(floorMs)].map((ms) => formatFigure(ms));
    const ratio = formatFigure(median(ownMs) / median(floorMs), 2);
    const row = tableRow(COLUMNS, [
      name,
      ...figures,
      ratio,
      `${BARS[name] ?? ""}`,
      ` ${list(ownMs)} / ${list(floorMs)}`,
    ]);
    return row + (pgraft.toSorted((a, b) => a.ms - b.ms)[pgraft.length >> 1]?.trace ?? "");
  });
  const free = `The load left ${formatFigure(100 * median(freeShares))} % of the processors free.\n`;
  return tableHead(COLUMNS) + rows.join("") + (freeShares.length > 0 ? free : "");
}

async function measure(
  results: Map<string, Rounds>,
  { pgraft, byHand }: { readonly pgraft?: ByPgraft; readonly byHand?: ByHand | undefined },
  only: readonly string[],
  options: Options,
): Promise<void> {
  const add = (name: string, { startMs, ms }: Span, isFloor: boolean): void => {
    const rounds = results.get(name) ?? { pgraft: [], floorMs: [] };
    results.set(name, rounds);
    if (isFloor) rounds.floorMs.push(ms);
    else rounds.pgraft.push({ ms, trace: pgraft?.trace(startMs, ms) ?? "" });
    print(`${name}${isFloor ? ", the floor" : ""}: ${formatFigure(ms)} ms`);
  };
  const contenders = [pgraft, byHand].filter((one) => one !== undefined);
  for (const contender of contenders) await fill(contender, options).then(() => checkpointAll(contender, options));
  if (pgraft && only.includes("idle")) printText(await measureIdle(pgraft));
  for (const round of numbersBetween(0, options.rounds)) {
    const names = only.filter((name) => name !== "clone" || round < options.clones);
    for (const operation of names.flatMap((name) => OPERATIONS[name] ?? [])) {
      for (const contender of contenders) {
        const spans = await operation(contender, options);
        for (const [name, span] of Object.entries(spans)) add(name, span, contender === byHand);
        await contender.settle();
      }
    }
    if (byHand && only.includes("power") && options.members > 1) {
      await using _load = await prepare(byHand, options);
      await byHand.killAll();
      add(POWER_OF_ALL, await time(() => byHand.powerOnAll()), true);
    }
    if (!pgraft || !only.includes("crowd")) continue;
    for (const sessions of [options.sessions, 0]) {
      add("crowd", await switchOverInCrowd(pgraft, sessions), sessions === 0);
    }
  }
  results.get(POWER_OF_ALL)?.pgraft.push(...results.get("power")?.pgraft.map(({ ms }) => ({ ms, trace: "" })) ?? []);
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help", "trace", "alone", "apart"],
    string: ["only", "dir", "command", ...Object.keys(DEFAULTS)],
    alias: { help: "h" },
  });
  if (given.help) return printText(USAGE);
  const options = { ...DEFAULTS };
  for (const name of Object.keys(DEFAULTS) as (keyof Options)[]) options[name] = Number(given[name] ?? DEFAULTS[name]);
  const only = given.only?.split(",") ?? Object.keys(OPERATIONS);
  const connections = only.includes("crowd") ? options.sessions + 100 : 100;
  const parameters = { shared_buffers: "1GB", max_wal_size: "4GB", max_connections: String(connections) };
  const setup = { members: options.members, parameters, dir: given.dir };
  await using stack = new AsyncDisposableStack();
  const { path } = stack.use(await stagingFolder());
  if (given.command === undefined) await buildBundle(path);
  // The nodes' user may be unable to reach this process's own, and would then start no backup workers.
  await Deno.link(Deno.execPath(), join(path, "deno")).catch(() => Deno.copyFile(Deno.execPath(), join(path, "deno")));
  const flags = { ...given.trace && TRACE_FLAGS };
  const needsFloor = !given.alone && only.some((name) => name in OPERATIONS);
  const results = new Map<string, Rounds>();
  {
    await using pgraft = await ByPgraft.start(setup, [given.command ?? join(path, "pgraft")], flags);
    await using byHand = needsFloor && !given.apart ? await ByHand.start(setup) : undefined;
    await Promise.race([interrupted, measure(results, { pgraft, byHand }, only, options)]).catch((cause) => {
      throw new Error(`The benchmark has ended early; the nodes wrote\n${pgraft.cluster.output()}`, { cause });
    });
  }
  if (needsFloor && given.apart) {
    await using byHand = await ByHand.start(setup);
    await Promise.race([interrupted, measure(results, { byHand }, only, options)]);
  }
  printText(formatResults(results));
}

if (import.meta.main) await runBenchmark(main);
