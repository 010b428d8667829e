/**
 * Measures how long the thread that runs Raft stalls while a node works on a database with very many files.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { join } from "node:path";
import { setImmediate, setTimeout as delay } from "node:timers/promises";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { printText } from "../../kits/base/print.ts";
import { type ClusterNode, okValue, until } from "../../kits/nodes/mod.ts";
import { commandWithWorkers, createTestRepository, onPrimary, untilBackups } from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { runOnBundle } from "../measure/bundle.ts";
import { type FigureColumn, formatFigure, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { readUsage } from "../measure/usage.ts";

const USAGE = `Usage: deno task bench files [options]

  --files N         the empty files to add to a database, in place of tables (1000000)
  --only NAME,NAME  the operations: full, incremental, verify, clone (full,incremental,clone)
`;
const OPERATION_TIMEOUT_SECONDS = 3600;
const PROBE_INTERVAL_MS = 10;
/** The name of the first added file. PostgreSQL does not reach this OID during a run. */
const FIRST_FILENODE = 100_000_000;
const FILES_PER_TURN = 1000;
const NANOSECONDS_PER_MS = 1e6;
const MB = 1024 ** 2;

const COLUMNS: readonly FigureColumn[] = [
  { title: "operation", width: 20, isText: true },
  { title: "seconds", width: 8 },
  { title: "longest stall, ms", width: 18 },
  { title: "most CPU in one, ms", width: 20 },
  { title: "node's CPU, s", width: 14 },
  { title: "node's peak memory, MB", width: 23 },
];

/** A row of the result. Node 1 is measured while it runs. */
interface Operation {
  readonly title: string;
  readonly run: (cluster: PgCluster) => Promise<unknown>;
}

function backupCommand(words: string): Operation["run"] {
  return (cluster) => runCtl(cluster, `backup ${words} -t ${OPERATION_TIMEOUT_SECONDS}`);
}

/** Measures the receiver too. A rate limit, however high, makes the agents copy the files instead of pg_basebackup. */
async function cloneSecondNode(cluster: PgCluster): Promise<void> {
  await runCtl(cluster, "config set postgresql.clone_max_rate=1TB");
  const { agent } = await cluster.add(2);
  await until(async () => (await agent.client.request("GET", "/livez")).kind === "ok" || null, {
    what: "the new node listens",
  });
  const hasCloned = (): true | null => agent.output().includes("code=clone_completed") || null;
  const run = (): Promise<unknown> =>
    until(hasCloned, { what: "the clone", timeoutMs: 1000 * OPERATION_TIMEOUT_SECONDS });
  await measure(cluster, { title: "clone, its receiver", run }, agent);
}

/** They run in this order. */
const OPERATIONS: Readonly<Record<string, Operation>> = {
  full: { title: "full backup", run: backupCommand("create --full") },
  incremental: { title: "incremental backup", run: backupCommand("create") },
  verify: { title: "test restore", run: backupCommand("verify") },
  clone: { title: "clone, its source", run: cloneSecondNode },
};

function createEmptyFile(path: string, owner: ReturnType<typeof nodeAccount>): void {
  Deno.openSync(path, { createNew: true, write: true, mode: 0o600 }).close();
  if (owner) Deno.chownSync(path, owner.uid, owner.gid);
}

async function addFiles(cluster: PgCluster, count: number): Promise<void> {
  const oid = await onPrimary(cluster, "select oid from pg_database where datname = current_database()");
  const owner = nodeAccount();
  for (let index = 0; index < count; index++) {
    createEmptyFile(join(cluster.node(1).dataDir, "base", oid, String(FIRST_FILENODE + index)), owner);
    if (index % FILES_PER_TURN === 0) await setImmediate();
  }
  // Otherwise the node's own syncs would wait for these files.
  await new Deno.Command("sync").output();
}

/** The maxima of an operation. */
interface Peaks {
  stallMs: number;
  /** The CPU time of Raft's thread between two responses. Other work on the machine hardly affects it. */
  stallCpuMs: number;
  residentBytes: number;
}

async function readMainThreadCpuMs(pid: number): Promise<number> {
  return parseInt(await Deno.readTextFile(`/proc/${pid}/task/${pid}/schedstat`)) / NANOSECONDS_PER_MS;
}

/**
 * Probes a node until the signal aborts. The thread that runs Raft answers `/livez` from memory, so the slowest response
 * is its longest stall, less at most one interval, plus any delay of this process.
 */
async function watch(node: ClusterNode, signal: AbortSignal): Promise<Peaks> {
  const { pid } = node.process();
  const peaks = { stallMs: 0, stallCpuMs: 0, residentBytes: 0 };
  let lastCpuMs = await readMainThreadCpuMs(pid);
  while (!signal.aborted) {
    const sentMs = performance.now();
    okValue(await node.client.request("GET", "/livez", undefined, { timeoutMs: 1000 * OPERATION_TIMEOUT_SECONDS }));
    peaks.stallMs = Math.max(peaks.stallMs, performance.now() - sentMs);
    const [cpuMs, [usage]] = await Promise.all([readMainThreadCpuMs(pid), readUsage([pid])]);
    peaks.stallCpuMs = Math.max(peaks.stallCpuMs, cpuMs - lastCpuMs);
    peaks.residentBytes = Math.max(peaks.residentBytes, usage?.residentBytes ?? 0);
    lastCpuMs = cpuMs;
    await delay(PROBE_INTERVAL_MS);
  }
  return peaks;
}

async function measure(cluster: PgCluster, { title, run }: Operation, agent = cluster.node(1).agent): Promise<void> {
  const cpuSeconds = async (): Promise<number> => (await readUsage([agent.process().pid]))[0]?.cpuSeconds ?? NaN;
  const cpuBefore = await cpuSeconds();
  const startMs = performance.now();
  const ended = new AbortController();
  const [{ stallMs, stallCpuMs, residentBytes }] = await Promise.all([
    watch(agent, ended.signal),
    run(cluster).finally(() => ended.abort()),
  ]);
  printText(tableRow(COLUMNS, [
    title,
    formatFigure((performance.now() - startMs) / 1000, 1),
    formatFigure(stallMs),
    formatFigure(stallCpuMs),
    formatFigure(await cpuSeconds() - cpuBefore, 1),
    formatFigure(residentBytes / MB),
  ]));
}

async function measureAll(cluster: PgCluster, files: number, names: readonly string[]): Promise<void> {
  await untilBackups(
    cluster,
    "the first backup and its test have ended",
    ({ jobs }) => jobs.filter(({ state }) => state === "done").length >= 2,
  );
  const log = cluster.output();
  if (log.includes("code=backup_worker_start_failed")) throw new Error(`The node cannot start backup workers:\n${log}`);
  await addFiles(cluster, files);
  printText(`${files} files. The node's CPU time includes answering the probes.\n${tableHead(COLUMNS)}`);
  for (const [name, operation] of Object.entries(OPERATIONS)) {
    if (names.includes(name)) await measure(cluster, operation);
  }
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["files", "only"],
    default: { files: "1000000", only: "full,incremental,clone" },
  });
  const names = given.only.split(",");
  const isValid = /^\d+$/.test(given.files) && names.every((name) => Object.hasOwn(OPERATIONS, name));
  if (given.help || !isValid) {
    Deno.exitCode = given.help ? 0 : 2;
    return printText(USAGE);
  }
  await runOnBundle(import.meta.url, async () => {
    await using repository = await createTestRepository();
    const command = await commandWithWorkers(repository.root);
    await using cluster = await startPgCluster({ size: 1, command, flags: repository.flags });
    await Promise.race([interrupted, measureAll(cluster, Number(given.files), names)]);
  });
}

if (import.meta.main) await runBenchmark(main);
