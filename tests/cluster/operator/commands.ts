/**
 * Steps for the commands of `pgraft ctl`, which operator_test.ts runs in order on one cluster of three nodes.
 *
 * Each step starts on a healthy cluster while clients write, and is followed by a check that no acknowledged row is
 * lost. `runCtl()` runs a command line against node 1, asserts its success and returns its output. `runMain()` runs
 * any arguments of `pgraft`. Both run in this process and without a terminal.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertGreaterOrEqual, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { type CliResult, runMain } from "../../kits/cli/cli_kit.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { type ClusterStep, stepsUnderLoad } from "../../kits/postgres/scenario_kit.ts";
import { openTerminal, type TestTerminal } from "../../kits/terminal/mod.ts";
import { FAILOVER } from "../../wording/patterns/failover.ts";
import { HEALTH } from "../../wording/patterns/health.ts";

const EXIT_INTERRUPTED = 130;
const JOB_TIMEOUT_MS = 120_000;

/** Asserts that a command fails with `error`, and prints nothing else. */
async function assertRefused(cluster: PgCluster, line: string, error: RegExp): Promise<void> {
  const { code, out, err } = await tryCtl(cluster, line);
  assertMatch(err, error);
  assertGreater(code, 0);
  assertEquals(out, "");
}

/** Repeats a command until its output matches. */
function untilOutput(
  cluster: PgCluster,
  line: string,
  pattern: RegExp,
  options?: { timeoutMs: number },
): Promise<void> {
  return until(async () => assertMatch(await runCtl(cluster, line), pattern), {
    what: `${line} shows ${pattern}`,
    ...options,
  });
}

async function anyStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

/** Runs ctl against a standby, with these environment variables. */
async function ctlAtStandby(cluster: PgCluster, args: string[], env: Record<string, string> = {}): Promise<CliResult> {
  const { id } = await anyStandby(cluster);
  return await runMain(["ctl", "--api", ctlSocketOf(cluster, id), ...args], { env });
}

/** The commands that change nothing on a running cluster. */
const READ_COMMANDS = [
  ...["status", "node list", "nodes show 2", "node tags 1", "node router status", "version", "metrics", "logs level"],
  ...["failover status", "failover history", "replication mode", "restart jobs", "restart --check", "bootstrap run"],
  ...["config show", "config history", "config export", "config validate", "token list", "token secret show"],
  ...["kv list", "kv get a", "raft log read 1", "upgrade --check", "upgrade status"],
  ...["database user list", "database list", "sql query 'select 1'"],
];

/** Writes the key and the log entry that `READ_COMMANDS` read. */
async function writeSampleData(cluster: PgCluster): Promise<void> {
  await runCtl(cluster, "raft log append a");
  await runCtl(cluster, "kv put a 1");
}

/** Returns the lines that have at least three columns, separated by two or more spaces. */
function tableRowsIn(output: string): string[] {
  return output.split("\n").filter((line) => /\S {2,}\S.* {2,}\S/.test(line));
}

const READING_STEPS: readonly ClusterStep[] = [
  ["the tables of every read command fit into 80 columns", async (cluster) => {
    await writeSampleData(cluster);

    for (const line of READ_COMMANDS) {
      const rows = tableRowsIn(await runCtl(cluster, line));
      assertEquals(rows.filter((row) => row.length > 80), [], line);
    }
  }],

  ["every read command prints valid JSON with --json", async (cluster) => {
    await writeSampleData(cluster);

    for (const line of READ_COMMANDS) JSON.parse(await runCtl(cluster, `${line} --json`));
  }],

  ["backup list is empty without a backup repository", async (cluster) => {
    const { backups } = JSON.parse(await runCtl(cluster, "backup list --json"));

    assertEquals(backups, []);
  }],

  ["watch prints the node's status as one line of JSON per update", async (cluster) => {
    const output = await runCtl(cluster, "watch --count 2 --interval 50ms");

    const nodeIds = output.trim().split("\n").map((line) => JSON.parse(line).node.id);
    assertEquals(nodeIds, [1, 1]);
  }],
];

/** Returns commands that would stop or restart a PostgreSQL server. */
async function disruptiveCommands(cluster: PgCluster): Promise<string[]> {
  const { id } = await anyStandby(cluster);
  const ofPrimary = ["failover", "switchover", "demote primary", "restart primary", "maintenance primary on"];
  return [...ofPrimary, "restart", `node reinit ${id}`, `stop ${id}`, `node remove ${id}`];
}

/** Adds to a step the check that it has left every PostgreSQL server running under the same PID. */
function withoutRestarts(run: (cluster: PgCluster) => Promise<void>): (cluster: PgCluster) => Promise<void> {
  return async (cluster) => {
    const pidsBefore = cluster.nodes.map((node) => node.postmaster());
    await run(cluster);
    assertEquals(cluster.nodes.map((node) => node.postmaster()), pidsBefore);
  };
}

const SAFEGUARD_STEPS: readonly ClusterStep[] = [
  [
    "a disruptive command changes nothing in a dry run",
    withoutRestarts(async (cluster) => {
      for (const line of await disruptiveCommands(cluster)) {
        assertMatch(await runCtl(cluster, `--dry-run ${line} --yes`), /nothing was changed/);
      }
    }),
  ],

  [
    "a disruptive command is refused if it cannot ask for confirmation",
    withoutRestarts(async (cluster) => {
      for (const line of await disruptiveCommands(cluster)) await assertRefused(cluster, line, /not a terminal/);
    }),
  ],

  [
    "a dry run reports why the command would be refused",
    withoutRestarts(async (cluster) => {
      await assertRefused(cluster, "switchover primary --dry-run", FAILOVER.isPrimary);
    }),
  ],

  [
    "a command that is meant for another cluster is refused",
    withoutRestarts(async (cluster) => {
      await assertRefused(cluster, "--cluster-name other switchover --yes", /another cluster/);
    }),
  ],
];

/** A database name that breaks any SQL statement which fails to quote it. */
const HOSTILE_DATABASE = 'a"; b';

/** Creates a database user, and returns the generated password. */
async function createUser(cluster: PgCluster, name: string): Promise<string> {
  const { out } = await ctlAtStandby(cluster, ["database", "user", "create", name]);
  return out.trim();
}

/** Logs in to `HOSTILE_DATABASE`, and returns the CSV result of `select user, null, 1`, or the error. */
async function queryAs(cluster: PgCluster, user: string, password: string): Promise<string> {
  const args = ["sql", "query", `-U${user}`, "-d", HOSTILE_DATABASE, "-ocsv", "-c", "select user, null, 1"];
  const { out, err } = await ctlAtStandby(cluster, args, { PGPASSWORD: password });
  return out + err;
}

/** The first of these creates the user bob and the database, which the others use. */
const USER_STEPS: readonly ClusterStep[] = [
  ["a user that was created through a standby can log in to a new database", async (cluster) => {
    const password = await createUser(cluster, "bob");
    await runCtl(cluster, `database create '${HOSTILE_DATABASE}' --owner bob`);

    const result = await queryAs(cluster, "bob", password);

    assertEquals(result, "user,?column?,?column?_3\nbob,,1\n");
  }],

  ["the new user and database are listed", async (cluster) => {
    assertMatch(await runCtl(cluster, "database user list"), /\nbob +no +no +yes/);
    assertMatch(await runCtl(cluster, "database list"), /\na"; b +bob/);
  }],

  ["an existing user cannot be created again", async (cluster) => {
    await assertRefused(cluster, "database user create bob", /already exists/);
  }],

  ["sql reads a password file, unless root would hand its passwords to a local node", async (cluster) => {
    const passwordFile = join(cluster.root, "pgpass");
    await Deno.writeTextFile(passwordFile, `*:*:*:*:${await createUser(cluster, "carol")}\n`, { mode: 0o600 });

    const { code } = await ctlAtStandby(cluster, ["sql", "query", "-Ucarol", "-c", "select"], {
      PGPASSFILE: passwordFile,
    });

    if (Deno.uid() === 0) assertGreater(code, 0);
    else assertEquals(code, 0);
  }],

  ["a new password replaces the old one", async (cluster) => {
    const oldPassword = await createUser(cluster, "dave");
    const newPassword = "grün'";

    await runCtl(cluster, "database user password dave --force --password-file -", `${newPassword}\n`);

    assertMatch(await queryAs(cluster, "dave", oldPassword), /password authentication failed/);
    assertMatch(await queryAs(cluster, "dave", newPassword), /^user/);
  }],

  ["the password of a user that pgraft manages cannot be changed", async (cluster) => {
    await assertRefused(cluster, "database user password pgraft_1 --yes", /managed by pgraft/);
  }],

  ["no password hash has reached a server log", (cluster) => {
    for (const node of cluster.nodes) assert(!node.serverLog().includes("SCRAM-SHA-256$"));
    return Promise.resolve();
  }],
];

const QUERY_STEPS: readonly ClusterStep[] = [
  ["sql reports an unknown outcome if its connection is lost", async (cluster) => {
    await assertRefused(cluster, "sql query 'select pg_terminate_backend(pg_backend_pid())'", /not known whether/);
  }],

  ["sql -r standby reads replicated rows", async (cluster) => {
    await runCtl(cluster, "sql query 'create table seen as select 7 as n'");

    await untilOutput(cluster, "sql query -r standby 'table seen'", /^n\n7\n$/);
  }],

  ["sql -r standby cannot write", async (cluster) => {
    await assertRefused(cluster, "sql query -r standby 'delete from seen'", /read-only/);
  }],

  ["sql prints only the result of the last statement", async (cluster) => {
    const standbyStates = "select state from pg_stat_replication join pg_replication_slots on pid = active_pid";

    const output = await runCtl(cluster, `sql query 'select 1; ${standbyStates}'`);

    assertEquals(output, "state\nstreaming\nstreaming\n");
  }],
];

/** Starts a script in a terminal. When it has ended, the terminal shows `ended` and its exit code. */
function startInTerminal(cluster: PgCluster, script: string): Promise<TestTerminal> {
  const env = { PGRAFT_API: ctlSocketOf(cluster) };
  return openTerminal(`${script}; echo ended $?`, { directory: cluster.root, env });
}

async function answer(terminal: TestTerminal, prompt: RegExp, text: string): Promise<void> {
  await terminal.shows(prompt);
  await terminal.type(text, "Enter");
}

/** These need the program tmux. The last logs in as the user that the second creates. */
const TERMINAL_STEPS: readonly ClusterStep[] = [
  ["a switchover is canceled if its confirmation is declined", async (cluster) => {
    await using terminal = await startInTerminal(cluster, "pgraft ctl switchover");

    await answer(terminal, /other sessions will be terminated. *\nContinue/, "n");

    await terminal.shows(/Canceled; nothing was changed *\nended/);
  }, "tmux"],

  ["a new password is typed twice, without an echo", async (cluster) => {
    await using terminal = await startInTerminal(cluster, "pgraft ctl database user create ann -W");

    await answer(terminal, /New password:/, "hidden");
    await answer(terminal, /Repeat password:/, "hidden");

    const screen = await terminal.shows(/ended 0/);
    assert(!screen.includes("hidden"));
  }, "tmux"],

  ["without psql, sql runs an interactive session of its own", async (cluster) => {
    await using terminal = await startInTerminal(cluster, "(PATH=/none; pgraft ctl sql -U ann -W)");

    await answer(terminal, /Password for user ann:/, "hidden");
    await answer(terminal, /postgres=>$/, "selec 1; ");
    // The session survives the error. A semicolon in a string does not end the next statement, which spans two lines.
    await answer(terminal, /syntax error.*\npostgres=>$/, "select user, length('; ");
    await answer(terminal, /postgres->$/, "'); ");
    await answer(terminal, /ann +3/, "\\q");

    const screen = await terminal.shows(/ended 0/);
    assert(!screen.includes("hidden"));
  }, "tmux"],
];

/** Changes some of a node's tags, and returns all of them. */
async function putTags({ id, agent }: PgNode, change: object): Promise<Record<string, unknown>> {
  const result = await agent.client.request("PUT", `/v1/nodes/${id}/tags`, change);
  return (okValue(result) as { tags: Record<string, unknown> }).tags;
}

const SHOW_SYNC_STANDBYS = "sql query 'show synchronous_standby_names'";

/** Each of these ends by restoring the defaults. */
const SETTING_STEPS: readonly ClusterStep[] = [
  ["each replication mode reaches synchronous_standby_names", async (cluster) => {
    const emptyValue = /names\n\n$/;

    await runCtl(cluster, "replication set-mode async");
    await untilOutput(cluster, SHOW_SYNC_STANDBYS, emptyValue);

    await runCtl(cluster, "replication set-mode strict");
    await untilOutput(cluster, SHOW_SYNC_STANDBYS, /ANY 1/);

    await runCtl(cluster, "replication set-mode sync");
    await untilOutput(cluster, SHOW_SYNC_STANDBYS, /ANY 1/);
  }],

  ["set lag-threshold changes maximum_lag_on_failover", async (cluster) => {
    assertMatch(await runCtl(cluster, "set lag-threshold 16MB"), /maximum_lag_on_failover = 16MB/);

    await runCtl(cluster, "set lag-threshold 1MB");
  }],

  ["concurrent changes of two tags of one node both take effect", async (cluster) => {
    const standby = await anyStandby(cluster);

    for (const { clonefrom, priority } of [{ clonefrom: true, priority: 7 }, { clonefrom: false, priority: 100 }]) {
      await Promise.all([putTags(standby, { clonefrom }), putTags(standby, { failover_priority: priority })]);

      const tags = await putTags(standby, {});
      assertEquals(tags["clonefrom"], clonefrom);
      assertEquals(tags["failover_priority"], priority);
    }
  }],
];

function inSeconds(seconds: number): string {
  return new Date(Date.now() + seconds * 1000).toISOString();
}

/** Starts a command, and returns its result together with a function that acts as Ctrl-C. */
function startCtl(cluster: PgCluster, ...args: string[]): { result: Promise<CliResult>; interrupt(): void } {
  let onInterrupt = (): void => {};
  const result = runMain(["ctl", "--api", ctlSocketOf(cluster), ...args], {
    onListen: (listener) => onInterrupt = listener,
  });
  return { result, interrupt: () => onInterrupt() };
}

/** A job is a restart or a switchover that the cluster carries out by itself, now ("immediate") or at a set time. */
const JOB_STEPS: readonly ClusterStep[] = [
  ["a job cannot be scheduled in the past", async (cluster) => {
    await assertRefused(cluster, "restart --at 2020-01-01T03:00Z --yes", /within the next year/);
  }],

  ["a scheduled restart can be canceled", async (cluster) => {
    await runCtl(cluster, `restart --at ${inSeconds(3600)} --force`);

    assertMatch(await runCtl(cluster, "restart cancel"), /Canceled before/);
  }],

  ["a scheduled switchover waits for its time", async (cluster) => {
    const { id } = await anyStandby(cluster);

    const job = JSON.parse(await runCtl(cluster, `switchover ${id} --at ${inSeconds(5)} --wait --yes --json`));

    const { history: [latest] } = JSON.parse(await runCtl(cluster, "history --json"));
    assertEquals(latest.to, id);
    assertGreaterOrEqual(latest.detected_at_ms, job.at_ms);
  }],

  ["a rolling restart outlasts Ctrl-C, a rival restart and a change of the Raft leader", async (cluster) => {
    const patiently = { timeoutMs: JOB_TIMEOUT_MS };
    await runCtl(cluster, "config set max_connections=61");
    const restart = startCtl(cluster, "restart", "--pending", "--yes");
    await untilOutput(cluster, "restart jobs", /immediate +running/, patiently);

    restart.interrupt();
    await assertRefused(cluster, "restart --all --yes", /is in progress/);
    assertEquals((await restart.result).code, EXIT_INTERRUPTED);
    await runCtl(cluster, "raft transfer");

    await untilOutput(cluster, "restart jobs", /immediate +(done|failed)/, patiently);
    assertMatch(await runCtl(cluster, "restart jobs"), /immediate +done/);
    for (const node of cluster.nodes) {
      await until(async () => assertEquals((await node.query("show max_connections")).rows, [["61"]]), {
        what: "the lower limit applies",
      });
    }
  }],

  ["restart --role standby restarts both standbys", async (cluster) => {
    assertMatch(await runCtl(cluster, "restart --role standby --force"), /^Restarted node\d, node\d\n$/);
  }],
];

/** Stops PostgreSQL on the primary, which hands its role to a standby first. Returns the stopped node. */
async function stopPrimary(cluster: PgCluster): Promise<PgNode> {
  const { primary } = await cluster.settled();
  await runCtl(cluster, "cluster stop --node=primary --force");
  return primary;
}

const OUTAGE_STEPS: readonly ClusterStep[] = [
  ["a stopped primary stays down while the cluster accepts writes", async (cluster) => {
    const stopped = await stopPrimary(cluster);

    await assertRejects(() => stopped.query("select"));
    await runCtl(cluster, "sql query 'create table meanwhile ()'");
    assertEquals(stopped.postmaster(), null);

    await runCtl(cluster, `start ${stopped.id}`);
  }],

  ["while a node is stopped, neither a second stop nor its restart is accepted", async (cluster) => {
    const stopped = await stopPrimary(cluster);

    await assertRefused(cluster, "stop primary --yes", new RegExp(`PostgreSQL on node${stopped.id} `));
    await assertRefused(cluster, `restart ${stopped.id} --yes`, /ctl node start/);
    assertEquals(stopped.postmaster(), null);

    await runCtl(cluster, `start ${stopped.id}`);
  }],

  ["a node cannot be removed while failover is paused", async (cluster) => {
    const { id } = await anyStandby(cluster);
    await runCtl(cluster, "failover pause --wait");

    await assertRefused(cluster, `node remove ${id} --yes`, /while failover is paused/);

    await runCtl(cluster, "failover resume -t 60");
  }],

  ["failover pause prevents a failover until failover resume", async (cluster) => {
    // The epoch is a number that grows whenever a primary is appointed.
    const { primary, epoch } = await cluster.settled();
    await runCtl(cluster, "failover pause --wait");
    // Node 1 may be the one that dies.
    const ctl = ["ctl", "--api", ctlSocketOf(cluster, (await anyStandby(cluster)).id)];

    await primary.kill();
    await until(async () => assertMatch((await runMain([...ctl, "health"])).out, HEALTH.unreachable), {
      what: "the loss is noticed",
    });
    assertEquals((await cluster.history())[0]?.epoch, epoch);

    assertEquals((await runMain([...ctl, "failover", "resume", "-t", "60"])).code, 0);
    await cluster.untilWritable(epoch);
    primary.restart();
  }],
];

/** An operator's commands, each on a healthy cluster while clients write. */
export const COMMAND_STEPS: readonly ClusterStep[] = stepsUnderLoad([
  ...READING_STEPS,
  ...SAFEGUARD_STEPS,
  ...USER_STEPS,
  ...QUERY_STEPS,
  ...TERMINAL_STEPS,
  ...SETTING_STEPS,
  ...JOB_STEPS,
  ...OUTAGE_STEPS,
].map(([name, run, ...needs]) => [
  `ctl: ${name}`,
  async ({ cluster }) => {
    await runCtl(cluster, "health --wait -t 60");
    await run(cluster);
  },
  ...needs,
]));
