// Sessions of real drivers insert numbered rows through the routers during many switchovers. Afterwards each session's
// own count must match the table.
// Needs the drivers that `.ci/install --gate` installs. SWITCHOVERS sets the number of switchovers.
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { messageOf, pause, systemClock } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { MissingProgramError, tryTool } from "../../kits/programs.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import {
  OPEN_TRANSACTION_END,
  openTestSession,
  OVER_TLS,
  switchOverAndSettle,
  underPgbench,
  withSessionCluster,
} from "../../kits/postgres/session_kit.ts";

const SWITCHOVERS = Number(Deno.env.get("SWITCHOVERS") ?? 100);
/** Three pools, two frameworks and pgbench's six make more than 200 sessions. */
const POOL_SIZE = 45;
const FRAMEWORK_SIZE = 30;
/** In every tenth round a transaction stays open, which makes the switchover wait. */
const LONG_TRANSACTION_EVERY = 10;
const AUTOGROUP = "/proc/self/autogroup";
const CLIENTS_NICE = "-15";
const DRIVERS = join(import.meta.dirname ?? ".", "drivers");
const JDBC_DRIVER = "/usr/share/java/postgresql.jar";

async function requireDrivers(): Promise<void> {
  const probes = {
    "The JDBC driver": ["test", "-f", JDBC_DRIVER],
    "psycopg or Django": ["/usr/bin/python3", "-c", "import django, psycopg, psycopg2"],
    "Active Record": ["ruby", "-r", "active_record", "-r", "pg", "-e", ""],
  };
  for (const [name, probe] of Object.entries(probes)) {
    if ((await tryTool(["env", ...probe])).code !== 0) throw new MissingProgramError(name);
  }
}

const INSERT =
  "insert into turns values ($1, $2) returning current_setting('app.tenant') || current_setting('work_mem')";

/** Sessions that insert a numbered row each second. */
interface Pool extends AsyncDisposable {
  /** Returns a line for each session: its name and its number of rows, or its error. */
  stop(): Promise<string[]>;
}

/**
 * The kernel may share processors between sessions. Each backend is one, and all clients together another, so they would
 * wait for seconds in the middle of a transaction. This gives them the share of clients on machines of their own.
 */
function favorClients(): Disposable {
  const write = (nice: string): void => Deno.writeTextFileSync(AUTOGROUP, nice);
  try {
    const former = Deno.readTextFileSync(AUTOGROUP).trim().split(" ").at(-1) ?? "0";
    write(CLIENTS_NICE);
    return { [Symbol.dispose]: () => write(former) };
  } catch {
    // The kernel has no autogroup scheduling, or the user is not root.
    return { [Symbol.dispose]: () => {} };
  }
}

function startProgram(program: string, ...args: string[]): Pool {
  const child = new Deno.Command(program, { args, stdin: "piped", stdout: "piped" }).spawn();
  const output = child.output();
  let ending: Promise<void> | null = null;
  const stop = async (): Promise<string[]> => {
    await (ending ??= child.stdin.close());
    return new TextDecoder().decode((await output).stdout).trim().split("\n");
  };
  return { stop, [Symbol.asyncDispose]: async () => void await stop() };
}

function startNodePostgres(port: number): Pool {
  const stopping = new AbortController();
  const run = async (name: string): Promise<string> => {
    await using session = await openTestSession(port, OVER_TLS);
    await session.client.query(`set app.tenant = '${name}'; set work_mem = '7MB'`);
    let turn = 0;
    while (!stopping.signal.aborted) {
      const state = await session.value({ name: "turn", text: INSERT, values: [name, ++turn] });
      assertEquals(state, `${name}7MB`);
      await pause(systemClock(), 1000, stopping.signal);
    }
    return `${name} ${turn}`;
  };
  const running = Promise.all(
    Array.from(
      { length: POOL_SIZE },
      (_, index) => run(`node${index}`).catch((error) => `node${index} failed: ${messageOf(error)}`),
    ),
  );
  const stop = (): Promise<string[]> => {
    stopping.abort();
    return running;
  };
  return { stop, [Symbol.asyncDispose]: async () => void await stop() };
}

async function switchOverRepeatedlyAndRestart(cluster: PgCluster): Promise<void> {
  for (let round = 0; round < SWITCHOVERS; round++) {
    if (round % LONG_TRANSACTION_EVERY > 0) {
      await switchOverAndSettle(cluster);
      continue;
    }
    await using long = await openTestSession(cluster.node(1).router.readWrite);
    await long.client.query("begin; insert into turns values ('never committed', 1)");
    assertStringIncludes(
      await runCtl(cluster, "switchover --dry-run"),
      "1 × a session that does not finish its transaction",
    );
    await switchOverAndSettle(cluster);
    assertMatch(await long.ended(), OPEN_TRANSACTION_END);
  }

  // Changing max_connections requires a restart of every node.
  await runCtl(cluster, "config set max_connections=320");
  await runCtl(cluster, "restart --all --yes");
}

Deno.test(`200 sessions of six drivers survive ${SWITCHOVERS} switchovers and a rolling restart`, () =>
  withSessionCluster({
    areServices: true,
    // All sessions log in at once, which takes long on a busy machine.
    parameters: { max_connections: "300", authentication_timeout: "60" },
    flags: { "router-session-settings": "app.tenant", "router-startup-timeout": "60s", "router-max-logins": "300" },
  }, async (cluster) => {
    const rows = async (sql: string): Promise<unknown[]> =>
      (await (await cluster.settled()).primary.query(sql)).rows.map(([value]) => value);
    await rows("create table turns (client text, turn int); grant all on turns to app");

    const poolArgs = (
      id: number,
      size = POOL_SIZE,
    ): string[] => [`${cluster.node(id).router.readWrite}`, `${size}`, TEST_PASSWORD];

    await requireDrivers();
    using _priority = favorClients();
    await using python = startProgram("/usr/bin/python3", join(DRIVERS, "pool.py"), ...poolArgs(1));
    await using java = startProgram(
      "java",
      "-cp",
      JDBC_DRIVER,
      join(DRIVERS, "Pool.java"),
      ...poolArgs(2),
    );
    await using node = startNodePostgres(cluster.node(3).router.readWrite);
    await using django = startProgram(
      "/usr/bin/python3",
      join(DRIVERS, "django_pool.py"),
      ...poolArgs(2, FRAMEWORK_SIZE),
    );
    await using rails = startProgram("ruby", join(DRIVERS, "active_record.rb"), ...poolArgs(3, FRAMEWORK_SIZE));

    const sessions = 3 * POOL_SIZE + 2 * FRAMEWORK_SIZE;
    const stopPools = async (): Promise<string[]> =>
      (await Promise.all([python, java, node, django, rails].map((pool) => pool.stop()))).flat();
    await until(async () => (await rows("select distinct client from turns")).length === sessions || null, {
      what: "all sessions write",
      timeoutMs: 60_000,
    }).catch(async (cause) => {
      throw new Error((await stopPools()).filter((line) => line.includes("failed")).join("\n"), { cause });
    });

    await underPgbench(cluster, () => switchOverRepeatedlyAndRestart(cluster));

    const countedByClients = await stopPools();

    // A session with a missing or duplicate row is left out, and so fails the comparison.
    const countedInTable = await rows(
      "select client || ' ' || count(*) from turns group by client having count(*) = max(turn) and count(*) = count(distinct turn)",
    );
    assertEquals(countedByClients.sort(), countedInTable.sort());
  }));
