import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { type ClusterStep, stepsUnderLoad } from "../../kits/postgres/scenario_kit.ts";
import { openTerminal } from "../../kits/terminal/mod.ts";
import { FAILOVER } from "../../wording/patterns/failover.ts";
import { HEALTH } from "../../wording/patterns/health.ts";

const postgresOnMessage = (nodeId: number): RegExp => new RegExp(`PostgreSQL on node${nodeId} `);

const EXIT_INTERRUPTED = 130;
const WORK_TIMEOUT_MS = 120_000;

async function assertRefused(cluster: PgCluster, line: string, error: RegExp): Promise<void> {
  const { code, out, err } = await tryCtl(cluster, line);
  assertMatch(err, error);
  assertEquals([code > 0, out], [true, ""]);
}

async function anyStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

async function readsEverything(cluster: PgCluster): Promise<void> {
  for (const line of ["raft log append a", "kv put a 1"]) {
    await runCtl(cluster, line);
  }

  const lines =
    "status,node list,nodes show 2,failover status,failover history,replication mode,node tags 1,config show," +
    "config history,config export,config validate,token list,token secret show,node router status,kv list,kv get a," +
    "raft log read 1,logs level,metrics,restart jobs,version,upgrade --check,upgrade status,restart --check," +
    "database user list,database list,bootstrap run,sql query 'select 1'";
  for (const line of lines.split(",")) {
    // A table's row has at least three columns, separated by two or more spaces.
    const rows = (await runCtl(cluster, line)).split("\n").filter((row) => /\S {2,}\S.* {2,}\S/.test(row));
    assertEquals(rows.filter((row) => row.length > 80), [], line);
    JSON.parse(await runCtl(cluster, `${line} --json`));
  }
  assertEquals(JSON.parse(await runCtl(cluster, "backup list --json")).backups, []);

  const frames = await runCtl(cluster, "watch --count 2 --interval 50ms");
  assertEquals(frames.trim().split("\n").map((line) => JSON.parse(line).node.id), [1, 1]);
}

async function changesNothing(cluster: PgCluster): Promise<void> {
  const { id } = await anyStandby(cluster);
  const postmastersBefore = cluster.nodes.map((node) => node.postmaster());

  for (
    const line of [
      "failover",
      "switchover",
      "demote primary",
      "restart",
      "restart primary",
      `node reinit ${id}`,
      `stop ${id}`,
      `node remove ${id}`,
      "maintenance primary on",
    ]
  ) {
    assertMatch(await runCtl(cluster, `--dry-run ${line} --yes`), /nothing was changed/);
    await assertRefused(cluster, line, /not a terminal/);
  }

  await assertRefused(cluster, "switchover primary --dry-run", FAILOVER.isPrimary);
  await assertRefused(cluster, "--cluster-name other switchover --yes", /another cluster/);
  assertEquals(cluster.nodes.map((node) => node.postmaster()), postmastersBefore);
}

async function createsUsers(cluster: PgCluster): Promise<void> {
  const api = ctlSocketOf(cluster, (await anyStandby(cluster)).id);
  const created = await runMain(["ctl", "--api", api, "database", "user", "create", "bob"]);
  const logIn = async (PGPASSWORD: string): Promise<string> => {
    const { out, err } = await runMain([
      "ctl",
      "--api",
      api,
      "sql",
      "query",
      "-Ubob",
      "-d",
      'a"; b',
      "-ocsv",
      "-c",
      "select user, null, 1",
    ], { env: { PGPASSWORD } });
    return out + err;
  };

  await runCtl(cluster, `database create 'a"; b' --owner bob`);
  assertEquals(await logIn(created.out.trim()), "user,?column?,?column?_3\nbob,,1\n");

  const PGPASSFILE = join(cluster.root, "pgpass");
  await Deno.writeTextFile(PGPASSFILE, `*:*:*:*:${created.out}`, { mode: 0o600 });
  const { code } = await runMain(["ctl", "--api", api, "sql", "query", "-Ubob", "-c", "select"], {
    env: { PGPASSFILE },
  });
  assertEquals(code === 0, Deno.uid() !== 0, "root gives a local node none of its own passwords");

  await runCtl(cluster, "database user password bob --force --password-file -", "grün'\n");
  assertMatch(await logIn(created.out.trim()), /password authentication failed/);
  assertMatch(await logIn("grün'"), /^user/);

  assertMatch(await runCtl(cluster, "database user list"), /\nbob +no +no +yes/);
  assertMatch(await runCtl(cluster, "database list"), /\na"; b +bob/);

  await assertRefused(cluster, "database user create bob", /already exists/);
  await assertRefused(cluster, "database user password pgraft_1 --yes", /managed by pgraft/);
  await assertRefused(cluster, "sql query 'select pg_terminate_backend(pg_backend_pid())'", /not known whether/);
  assert(cluster.nodes.every((node) => !node.serverLog().includes("SCRAM-SHA-256$")));
}

async function replicates(cluster: PgCluster): Promise<void> {
  await runCtl(cluster, "sql query 'create table seen as select 7 as n'");
  await until(async () => assertEquals(await runCtl(cluster, "sql query -r standby 'table seen'"), "n\n7\n"), {
    what: "a standby has the row",
  });
  await assertRefused(cluster, "sql query -r standby 'delete from seen'", /read-only/);
  assertEquals(
    await runCtl(
      cluster,
      "sql query 'select 1; select state from pg_stat_replication join pg_replication_slots on pid = active_pid'",
    ),
    "state\nstreaming\nstreaming\n",
  );

  for (const [mode, names] of [["async", /names\n\n$/], ["strict", /ANY 1/], ["sync", /ANY 1/]] as const) {
    await runCtl(cluster, `replication set-mode ${mode}`);
    await until(async () => assertMatch(await runCtl(cluster, "sql query 'show synchronous_standby_names'"), names), {
      what: `PostgreSQL has mode ${mode}`,
    });
  }

  assertMatch(await runCtl(cluster, "set lag-threshold 16MB"), /maximum_lag_on_failover = 16MB/);
  await runCtl(cluster, "set lag-threshold 1MB");
}

async function promptsInTerminal(cluster: PgCluster): Promise<void> {
  await using terminal = await openTerminal(
    "pgraft ctl switchover; pgraft ctl database user create ann -W; (PATH=/none; pgraft ctl sql -U ann -W); echo ended $?",
    { directory: cluster.root, env: { PGRAFT_API: ctlSocketOf(cluster) } },
  );
  const dialogue = [
    [/other sessions will be terminated. *\nContinue/, "n"],
    [/Canceled; nothing was changed *\nNew password:/, "hidden"],
    [/Repeat password:/, "hidden"],
    [/Password for user ann:/, "hidden"],
    [/postgres=>$/, "selec 1; "],
    [/syntax error.*\npostgres=>$/, "select user, length('; "],
    [/postgres->$/, "'); "],
    [/ann +3/, "\\q"],
  ] as const;

  for (const [question, answer] of dialogue) {
    await terminal.shows(question);
    await terminal.type(answer, "Enter");
  }
  assert(!(await terminal.shows(/ended 0/)).includes("hidden"));
}

async function schedules(cluster: PgCluster): Promise<void> {
  const inSeconds = (seconds: number): string => new Date(Date.now() + seconds * 1000).toISOString();
  await assertRefused(cluster, "restart --at 2020-01-01T03:00Z --yes", /within the next year/);

  await runCtl(cluster, `restart --at ${inSeconds(3600)} --force`);
  assertMatch(await runCtl(cluster, "restart cancel"), /Canceled before/);

  const { id } = await anyStandby(cluster);
  const job = JSON.parse(await runCtl(cluster, `switchover ${id} --at ${inSeconds(5)} --wait --yes --json`));
  const { history: [record] } = JSON.parse(await runCtl(cluster, "history --json"));
  assertEquals([record.to, record.detected_at_ms >= job.at_ms], [id, true]);
}

async function restartsWithoutOperator(cluster: PgCluster): Promise<void> {
  await runCtl(cluster, "config set max_connections=61");
  let interrupt = (): void => {};
  const interruptedCtl = runMain(["ctl", "--api", ctlSocketOf(cluster), "restart", "--pending", "--yes"], {
    onListen: (run) => interrupt = run,
  });
  const untilJobs = (text: RegExp): Promise<void> =>
    until(async () => assertMatch(await runCtl(cluster, "restart jobs"), text), {
      what: `the job is ${text}`,
      timeoutMs: WORK_TIMEOUT_MS,
    });

  await untilJobs(/immediate +running/);
  interrupt();
  await assertRefused(cluster, "restart --all --yes", /is in progress/);
  assertEquals((await interruptedCtl).code, EXIT_INTERRUPTED);

  await runCtl(cluster, "raft transfer");
  await untilJobs(/immediate +(done|failed)/);
  assertMatch(await runCtl(cluster, "restart jobs"), /immediate +done/);
  for (const node of cluster.nodes) {
    await until(async () => assertEquals((await node.query("show max_connections")).rows, [["61"]]), {
      what: "the lower limit applies",
    });
  }
}

async function stopsAndStarts(cluster: PgCluster): Promise<void> {
  assertMatch(await runCtl(cluster, "restart --role standby --force"), /^Restarted node\d, node\d\n$/);
  await runCtl(cluster, "health --wait -t 60");

  const { primary } = await cluster.settled();
  await runCtl(cluster, "cluster stop --node=primary --force");
  await assertRejects(() => primary.query("select"));
  await assertRefused(cluster, "stop primary --yes", postgresOnMessage(primary.id));
  await assertRefused(cluster, `restart ${primary.id} --yes`, /ctl node start/);
  await runCtl(cluster, "sql query 'create table meanwhile ()'");
  assertEquals(primary.postmaster(), null);

  await runCtl(cluster, `start ${primary.id}`);
}

async function pauses(cluster: PgCluster): Promise<void> {
  const { epoch } = await cluster.settled();
  await runCtl(cluster, "failover pause --wait");
  const { primary } = await cluster.settled();
  const standbyId = primary.id % 3 + 1;
  await assertRefused(cluster, `node remove ${standbyId} --yes`, /while failover is paused/);

  await primary.kill();
  const api = ctlSocketOf(cluster, standbyId);
  await until(async () => assertMatch((await runMain(["ctl", "--api", api, "health"])).out, HEALTH.unreachable), {
    what: "the loss is noticed",
  });
  assertEquals((await cluster.history())[0]?.epoch, epoch);

  assertEquals((await runMain(["ctl", "--api", api, "failover", "resume", "-t", "60"])).code, 0);
  await cluster.untilWritable(epoch);
  primary.restart();
}

async function changesTagsConcurrently(cluster: PgCluster): Promise<void> {
  const { id, agent } = await anyStandby(cluster);
  const setTags = async (change: unknown): Promise<unknown> =>
    okValue(await agent.client.request("PUT", `/v1/nodes/${id}/tags`, change));
  const rounds = [{ clonefrom: true, failover_priority: 7 }, { clonefrom: false, failover_priority: 100 }];
  for (const wanted of rounds) {
    await Promise.all(Object.entries(wanted).map(([name, value]) => setTags({ [name]: value })));
    const { tags } = await setTags({}) as { tags: Record<string, unknown> };
    assertEquals({ clonefrom: tags["clonefrom"], failover_priority: tags["failover_priority"] }, wanted);
  }
}

const STEPS: readonly ClusterStep[] = [
  ["every read command prints tables within 80 columns, and valid JSON", readsEverything],
  ["a command changes nothing in a dry run, without confirmation, or for another cluster", changesNothing],
  ["creates users and databases through a standby", createsUsers],
  ["reads replicated rows from a standby, and sets each replication mode", replicates],
  ["prompts for confirmations, passwords and SQL in a terminal", promptsInTerminal, "tmux"],
  ["changes two tags of one node concurrently, and loses neither", changesTagsConcurrently],
  ["schedules and cancels jobs", schedules],
  ["a rolling restart finishes although ctl is interrupted and the Raft leader changes", restartsWithoutOperator],
  ["stops and starts a node", stopsAndStarts],
  ["failover pause prevents a failover until failover resume", pauses],
];

/** An operator's commands, each on a healthy cluster while clients write. */
export const COMMAND_STEPS: readonly ClusterStep[] = stepsUnderLoad(STEPS.map(([name, run, ...needs]) => [
  `ctl: ${name}`,
  async ({ cluster }) => {
    await runCtl(cluster, "health --wait -t 60");
    await run(cluster);
  },
  ...needs,
]));
