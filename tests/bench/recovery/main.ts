/**
 * Measures how long a read-heavy workload takes to regain its throughput on a new primary with cold caches. The old
 * primary has all data in shared buffers. Caches below the kernel, such as a hypervisor's, are not emptied.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { setTimeout as delay } from "node:timers/promises";
import { present } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import {
  connectToWritable,
  LEDGER_TABLE,
  type PgCluster,
  startPgCluster,
  TEST_PASSWORD,
  WireError,
} from "../../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, post } from "../../kits/postgres/scenario_kit.ts";
import { findProgram, runTool } from "../../kits/programs.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { coolCaches, requireColdCaches, warmCaches } from "./caches.ts";
import { firstSecondAtRate } from "./regain.ts";

const USAGE = `Usage: deno task bench recovery [options]   (needs fincore, and TMPDIR on a disk)

  --rounds N       rounds for each fault (5)
  --scale N        pgbench's scale, 15 MB each (20)
  --command WORDS  the program under test, up to "serve" (a new bundle)
`;

const FAULTS = ["switchover", "node killed"] as const;
const CLIENTS = 6;
/** Enough work in a statement that PostgreSQL limits the throughput, and not the client. */
const ROWS_PER_READ = 100;
const STATEMENTS_PER_WRITE = 20;
const ROWS_PER_SCALE = 100_000;
const BUFFERS_MB_PER_SCALE = 18;
const WARM_UP_MS = 2000;
const BASELINE_MS = 4000;
const RECONNECT_MS = 20;
const POLL_MS = 250;
const REGAIN_TIMEOUT_MS = 120_000;
const COLUMNS = [
  { title: "fault", width: 12, isText: true },
  ...["round", "before, per s", "cached %", "downtime s", "to 50% s", "to 90% s"].map((title) => (
    { title, width: title.length + 2 }
  )),
];

function statementOf(number: number, scale: number): string {
  if (number % STATEMENTS_PER_WRITE === 0) {
    return `insert into ${LEDGER_TABLE} values (0, ${number}) returning current_setting('port')`;
  }
  return `select current_setting('port'), sum(abalance) from pgbench_accounts where aid = any (array(
    select 1 + floor(random() * ${scale * ROWS_PER_SCALE})::int from generate_series(1, ${ROWS_PER_READ})))`;
}

/** Starts clients on all routers. They report the port of the server that completed each statement. */
function startWorkload(cluster: PgCluster, scale: number, onCompleted: (port: number) => void): AsyncDisposable {
  const routers = cluster.routers();
  let isRunning = true;
  const clients = Array.from({ length: CLIENTS }, async (_, at) => {
    while (isRunning) {
      using session = await connectToWritable([...routers.slice(at % routers.length), ...routers]);
      try {
        for (let number = 1; session && isRunning; number++) {
          onCompleted(Number((await session.query(statementOf(number, scale))).rows[0]?.[0]));
        }
      } catch (error) {
        if (!(error instanceof WireError)) throw error;
      }
      await delay(RECONNECT_MS);
    }
  });
  return {
    [Symbol.asyncDispose]: async () => {
      isRunning = false;
      await Promise.all(clients);
    },
  };
}

/** Returns the figures of one row. A time is infinite if that throughput was not regained. */
async function measureRound(cluster: PgCluster, fault: typeof FAULTS[number], scale: number): Promise<number[]> {
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  await primary.query("checkpoint", CHANGE_TIMEOUT_MS);
  for (const standby of standbys) await coolCaches(cluster, standby);
  await warmCaches(primary);

  const onOld: number[] = [];
  const onNew: number[] = [];
  const record = (port: number): void => void (port === primary.port ? onOld : onNew).push(performance.now());
  await using _workload = startWorkload(cluster, scale, record);
  await delay(WARM_UP_MS + BASELINE_MS);
  const baselineFromMs = performance.now() - BASELINE_MS;
  const perSecond = onOld.filter((atMs) => atMs > baselineFromMs).length * 1000 / BASELINE_MS;
  if (perSecond === 0 || onNew.length > 0) throw new Error(`The workload did not run on node ${primary.id}`);
  const cached = await requireColdCaches(standbys);

  if (fault === "switchover") okValue(await post(primary, "/v1/switchover", {}));
  else await primary.kill();
  const regainedMs = (share: number): number => firstSecondAtRate(onNew, share * perSecond) ?? Infinity;
  const deadlineMs = performance.now() + REGAIN_TIMEOUT_MS;
  while (regainedMs(0.9) === Infinity && performance.now() < deadlineMs) await delay(POLL_MS);
  // Its recovery would have used the CPU and the disk that it shares with the new primary.
  if (fault === "node killed") primary.restart();
  const lastMs = present(onOld.at(-1), "a statement on the old primary");
  return [perSecond, cached * 100, ...[0, 0.5, 0.9].map((share) => (regainedMs(share) - lastMs) / 1000)];
}

async function loadData(cluster: PgCluster, scale: number): Promise<void> {
  const { primary } = await cluster.settled();
  const server = ["-h", "127.0.0.1", "-p", String(primary.port), "-U", "postgres", "postgres"];
  await runTool([findProgram("pgbench"), "-iq", "-s", String(scale), ...server], {
    env: { PGPASSWORD: TEST_PASSWORD },
  });
  const { rows } = await primary.query(
    `create extension pg_prewarm; create extension pg_buffercache; grant select on pgbench_accounts to public;
     select current_setting('server_version'), pg_size_pretty(pg_total_relation_size('pgbench_accounts'))`,
  );
  for (const { id, query } of await cluster.standbys()) {
    await until(() => query("select 'pg_buffercache'::regclass"), { what: `node ${id} has replayed the data` });
  }
  print(`PostgreSQL ${rows[0]?.join(", ")}, ${CLIENTS} clients through the routers`);
}

async function measureAll(cluster: PgCluster, rounds: number, scale: number): Promise<void> {
  await loadData(cluster, scale);
  print(`One statement in ${STATEMENTS_PER_WRITE} inserts a row; the others read ${ROWS_PER_READ} random rows.`);
  print("Times run from the old primary's last response to the start of the first second at that throughput.");
  printText(tableHead(COLUMNS));
  for (const fault of FAULTS) {
    const printRow = (label: string, [perSecond = NaN, ...others]: readonly number[]): void =>
      printText(tableRow(COLUMNS, [fault, label, formatFigure(perSecond), ...others.map((n) => formatFigure(n, 2))]));
    const rows: number[][] = [];
    for (let round = 1; round <= rounds; round++) {
      const row = await measureRound(cluster, fault, scale);
      rows.push(row);
      printRow(String(round), row);
    }
    printRow("median", present(rows[0], "a round").map((_, at) => median(rows.map((row) => row[at] ?? NaN))));
  }
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["rounds", "scale", "command"],
    alias: { help: "h" },
  });
  if (given.help) return printText(USAGE);
  const [rounds, scale] = [Number(given.rounds ?? 5), Number(given.scale ?? 20)];
  if (!(rounds >= 1 && scale >= 1)) throw new Error("--rounds and --scale take a positive number");
  await using stack = new AsyncDisposableStack();
  const command = await commandOrBundle(given.command, stack);
  const parameters = { shared_buffers: `${scale * BUFFERS_MB_PER_SCALE}MB` };
  const cluster = stack.use(await startPgCluster({ command, parameters, areServices: true }));
  await Promise.race([interrupted, measureAll(cluster, rounds, scale)]);
}

await runBenchmark(main);
// An interrupted round would wait for its removed cluster.
Deno.exit();
