// Sessions of six real drivers write through the routers (pgraft's proxies), which move them to each new primary. Every
// session inserts rows numbered 1, 2, 3 and so on, and checks its own settings each time. The programs are in drivers/.
//
// Needs the drivers that `.ci/install --gate` installs. The variable SWITCHOVERS sets the number of switchovers.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { messageOf, numbersBetween, pause, systemClock } from "../../../base/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgClusterOptions, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import {
  OPEN_TRANSACTION_END,
  openTestSession,
  OVER_TLS,
  switchOverAndSettle,
  underPgbench,
  withSessionCluster,
} from "../../kits/postgres/session_kit.ts";
import { MissingProgramError, tryTool } from "../../kits/programs.ts";

const SWITCHOVERS = Number(Deno.env.get("SWITCHOVERS") ?? 100);
/** Every tenth switchover also meets a transaction that never ends. */
const OPEN_TRANSACTION_EVERY = 10;

/**
 * The sessions of each driver (psycopg, JDBC, node-postgres), and of each framework (Django, Active Record). That makes
 * 195. pgbench, the sixth driver, adds another six, for about 200 in all.
 */
const DRIVER_SESSIONS = 45;
const FRAMEWORK_SESSIONS = 30;

const DRIVERS = join(import.meta.dirname ?? ".", "drivers");
const PYTHON = "/usr/bin/python3";
const JDBC_DRIVER = "/usr/share/java/postgresql.jar";

async function requireDrivers(): Promise<void> {
  const probes = {
    "The JDBC driver": ["test", "-f", JDBC_DRIVER],
    "psycopg or Django": [PYTHON, "-c", "import django, psycopg, psycopg2"],
    "Active Record": ["ruby", "-r", "active_record", "-r", "pg", "-e", ""],
  };
  for (const [name, probe] of Object.entries(probes)) {
    if ((await tryTool(["env", ...probe])).code !== 0) throw new MissingProgramError(name);
  }
}

/**
 * Gives the clients the CPU time that they would have on machines of their own, until the result is disposed of.
 * Linux shares it equally between autogroups. Each backend is one, but all clients together are only one more, so they
 * would stall for seconds in the middle of a transaction.
 */
function raiseClientPriority(): Disposable {
  const file = "/proc/self/autogroup";
  try {
    // The file reads like "/autogroup-42 nice 0".
    const formerNice = Deno.readTextFileSync(file).trim().split(" ").at(-1) ?? "0";
    Deno.writeTextFileSync(file, "-15");
    return { [Symbol.dispose]: () => Deno.writeTextFileSync(file, formerNice) };
  } catch {
    // The kernel has no autogroup scheduling, or the user is not root.
    return { [Symbol.dispose]: () => {} };
  }
}

/** Sessions that each insert a numbered row into `turns` every second. */
interface Pool {
  /** Returns a line for each session: "NAME ROWS", or "NAME failed: ERROR". It may be called again. */
  stop(): Promise<string[]>;
}

/** Starts a program of drivers/. It runs until its input is closed, and then prints the lines. */
function startProgramPool(command: readonly string[], { port, size }: { port: number; size: number }): Pool {
  const [program = "", ...args] = [...command, `${port}`, `${size}`, TEST_PASSWORD];
  const child = new Deno.Command(program, { args, stdin: "piped", stdout: "piped" }).spawn();
  const output = child.output();
  let closing: Promise<void> | null = null;
  return {
    async stop(): Promise<string[]> {
      closing ??= child.stdin.close();
      await closing;
      return new TextDecoder().decode((await output).stdout).trim().split("\n");
    },
  };
}

/** Inserts rows until the signal is aborted, and returns their number. */
async function runNodePostgresSession(port: number, name: string, signal: AbortSignal): Promise<number> {
  const text =
    "insert into turns values ($1, $2) returning current_setting('app.tenant') || current_setting('work_mem')";
  await using session = await openTestSession(port, OVER_TLS);
  await session.client.query(`set app.tenant = '${name}'; set work_mem = '7MB'`);
  let rows = 0;
  while (!signal.aborted) {
    rows += 1;
    const settings = await session.value({ name: "turn", text, values: [name, rows] });
    assertEquals(settings, `${name}7MB`);
    await pause(systemClock(), 1000, signal);
  }
  return rows;
}

function startNodePostgresPool({ port, size }: { port: number; size: number }): Pool {
  const stopping = new AbortController();
  const names = Array.from(numbersBetween(0, size), (number) => `node${number}`);
  const lines = names.map((name) =>
    runNodePostgresSession(port, name, stopping.signal).then(
      (rows) => `${name} ${rows}`,
      (error) => `${name} failed: ${messageOf(error)}`,
    )
  );
  return {
    stop(): Promise<string[]> {
      stopping.abort();
      return Promise.all(lines);
    },
  };
}

async function stopPools(pools: readonly Pool[]): Promise<string[]> {
  return (await Promise.all(pools.map((pool) => pool.stop()))).flat();
}

/** Runs SQL on the current primary, and returns the first column. */
async function queryPrimary(cluster: PgCluster, sql: string): Promise<unknown[]> {
  const { primary } = await cluster.settled();
  return (await primary.query(sql)).rows.map(([value]) => value);
}

/** Waits until so many sessions have inserted a row. On a timeout, it throws the sessions' errors. */
async function untilSessionsWrite(cluster: PgCluster, pools: readonly Pool[], count: number): Promise<void> {
  try {
    await untilTrue(`${count} sessions write`, async () => {
      const names = await queryPrimary(cluster, "select distinct client from turns");
      return names.length === count;
    });
  } catch (cause) {
    const errors = (await stopPools(pools)).filter((line) => line.includes("failed"));
    throw new Error(errors.join("\n"), { cause });
  }
}

/**
 * Starts the five pools, spread over the three routers, and adds them to `pools`. They start one after another: loading
 * all runtimes at once would starve the nodes of CPU time, and logins may then fail.
 */
async function startAllPools(cluster: PgCluster, pools: Pool[]): Promise<void> {
  const plans = [
    { node: 1, size: DRIVER_SESSIONS, command: [PYTHON, join(DRIVERS, "pool.py")] },
    { node: 2, size: DRIVER_SESSIONS, command: ["java", "-cp", JDBC_DRIVER, join(DRIVERS, "Pool.java")] },
    // node-postgres runs in this process.
    { node: 3, size: DRIVER_SESSIONS, command: null },
    { node: 2, size: FRAMEWORK_SESSIONS, command: [PYTHON, join(DRIVERS, "django_pool.py")] },
    { node: 3, size: FRAMEWORK_SESSIONS, command: ["ruby", join(DRIVERS, "active_record.rb")] },
  ];
  let sessionCount = 0;
  for (const { node, size, command } of plans) {
    const options = { port: cluster.node(node).router.readWrite, size };
    pools.push(command ? startProgramPool(command, options) : startNodePostgresPool(options));
    sessionCount += size;
    await untilSessionsWrite(cluster, pools, sessionCount);
  }
}

/** The routers wait in vain for this transaction, while they pause the others. The dry run predicts its end. */
async function switchOverDespiteOpenTransaction(cluster: PgCluster): Promise<void> {
  await using stuck = await openTestSession(cluster.node(1).router.readWrite);
  await stuck.client.query("begin; insert into turns values ('never committed', 1)");
  const dryRun = await runCtl(cluster, "switchover --dry-run");
  assertStringIncludes(dryRun, "1 × a session that does not finish its transaction");

  await switchOverAndSettle(cluster);

  assertMatch(await stuck.ended(), OPEN_TRANSACTION_END);
}

async function switchOverRepeatedly(cluster: PgCluster): Promise<void> {
  for (let count = 0; count < SWITCHOVERS; count++) {
    const hasOpenTransaction = count % OPEN_TRANSACTION_EVERY === 0;
    if (hasOpenTransaction) await switchOverDespiteOpenTransaction(cluster);
    else await switchOverAndSettle(cluster);
  }
}

async function restartAllNodes(cluster: PgCluster): Promise<void> {
  // Changing max_connections, which was 300, requires a restart of every node.
  await runCtl(cluster, "config set max_connections=320");
  await runCtl(cluster, "restart --all --yes");
}

/** Returns "NAME ROWS" for each session, like `Pool.stop()`, but omits one with a missing or duplicate row. */
const ROWS_PER_SESSION = `select client || ' ' || count(*) from turns
  group by client having count(*) = max(turn) and count(*) = count(distinct turn)`;

const OPTIONS: PgClusterOptions = {
  // As under systemd, each node has an autogroup of its own.
  areServices: true,
  // A pool's sessions log in at once, which takes long on a busy machine.
  parameters: { max_connections: "300", authentication_timeout: "60" },
  flags: { "router-session-settings": "app.tenant", "router-startup-timeout": "60s", "router-max-logins": "300" },
};

// The pools write from the first step to the last. `underPgbench()` fails if pgbench gets an error or loses a row.
Deno.test("with 200 sessions of six drivers,", (t) =>
  withSessionCluster(OPTIONS, async (cluster) => {
    await queryPrimary(cluster, "create table turns (client text, turn int); grant all on turns to app");
    await requireDrivers();
    using _priority = raiseClientPriority();
    const pools: Pool[] = [];
    await using stack = new AsyncDisposableStack();
    stack.defer(async () => void await stopPools(pools));

    await runSteps(t, cluster, [
      ["every session starts to write", () => startAllPools(cluster, pools)],

      [`pgbench sees no error in ${SWITCHOVERS} switchovers followed by a rolling restart`, async () => {
        await underPgbench(cluster, async () => {
          await switchOverRepeatedly(cluster);
          await restartAllNodes(cluster);
        });
      }],

      ["every other session has survived them with exactly the rows that it has counted", async () => {
        const countedByClients = await stopPools(pools);

        const countedInTable = await queryPrimary(cluster, ROWS_PER_SESSION);

        // A session that has failed reports "NAME failed: ERROR", which matches no line from the table.
        assertEquals(countedByClients.sort(), countedInTable.sort());
      }],
    ]);
  }));
