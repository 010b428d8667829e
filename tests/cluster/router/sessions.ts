import {
  assert,
  assertEquals,
  assertMatch,
  assertNotEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { present, writeAll } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import {
  connectPostgres,
  type PgCluster,
  type PgNode,
  requestCancel,
  TEST_PASSWORD,
} from "../../kits/postgres/mod.ts";
import { writersOf } from "../../kits/postgres/router_kit.ts";
import {
  OPEN_TRANSACTION_END,
  openTestSession,
  OVER_TLS,
  switchOverAndSettle,
  type TestSession,
  underPgbench,
} from "../../kits/postgres/session_kit.ts";
import { frontendMessage, startup } from "../../kits/postgres/wire.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import { ONLY_LONG } from "../../kits/long.ts";

const SERVER = "select inet_server_port()";
const TWICE = { name: "twice", text: "select 2 * $1::int", values: [21] };
const STATE =
  `select concat_ws('|', current_user, session_user, current_setting('work_mem'), current_setting('TimeZone'),
  current_setting('app.tenant'), current_setting('application_name'), current_setting('app.empty'), (select ssl from pg_stat_ssl where pid = pg_backend_pid()))`;

/** What a session does, and the words with which the dry run and the session's end name it. */
const OBSTACLES = [
  ["create temp table t (n int)", "has a temporary table"],
  ["declare c cursor with hold for select 1", "has a cursor with hold"],
  ["select pg_advisory_lock(7)", "holds an advisory lock"],
  ["set app.other = 'x'", "has a custom setting"],
  ["select enter_tenant()", "has a custom setting"],
  [
    "prepare p as select 1; insert into marks values (1)",
    "has a prepared statement",
  ],
  ["select nextval('numbers'), lastval()", "uses currval() or lastval()"],
] as const;

async function anyStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

async function movesIdleSessions(cluster: PgCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const sessions: TestSession[] = [];
  for (const [at, { router }] of cluster.nodes.entries()) {
    const options = { application_name: "shop", ...at > 0 && OVER_TLS };
    const session = stack.use(await openTestSession(router.readWrite, options));
    await session.client.query(
      `set work_mem = '7MB'; set timezone = 'Asia/Tokyo'; set app.tenant = 'ü${at}'; set app.empty = ''; listen "News"; set role reader`,
    );
    await session.value("prepare plus (int) as select $1 + 1");
    await session.value(TWICE);
    sessions.push(session);
  }
  const { readWrite } = cluster.node(1).router;
  const others = [
    stack.use(await openTestSession(readWrite, { user: "by_md5" })),
    stack.use(
      await openTestSession(readWrite, { user: "by_password", ...OVER_TLS }),
    ),
    stack.use(await openTestSession(readWrite, { user: "postgres" })),
  ];
  const before = await Promise.all(sessions.map((one) => one.value(STATE)));
  await switchOverAndSettle(cluster);
  const { primary } = await cluster.settled();
  await others[0]?.value(`notify "News", 'moved'`);
  for (const session of [...sessions, ...others]) {
    assertEquals(await session.value(SERVER), `${primary.port}`);
  }
  for (const [at, session] of sessions.entries()) {
    assertEquals(await session.value(STATE), before[at]);
    assertEquals(await session.value(TWICE), "42");
    assertEquals(await session.value("execute plus(1)"), "2");
    await until(() => session.notifications[0] ?? null, {
      what: "it is notified",
    });
    await assertRejects(() =>
      session.value("set session authorization postgres")
    );
    await session.value("reset role");
    assertEquals(await session.value("select current_user"), "app");
  }
}

async function endsWhatCannotMove(cluster: PgCluster): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const { readWrite } = (await anyStandby(cluster)).router;
  const open = async (user = "app"): Promise<TestSession> =>
    stack.use(await openTestSession(readWrite, { user }));
  const plain = await open();
  await plain.client.query(`create table marks (n int); create sequence numbers;
    create function enter_tenant() returns text language plpgsql
      as $$ begin return set_config('app.hidden', 'x', false); end $$`);
  const stuck: [TestSession, string][] = [];
  for (const [statement, words] of OBSTACLES) {
    const session = await open();
    await session.client.query(statement);
    stuck.push([session, words]);
  }
  const { primary } = await cluster.settled();
  for (
    const [user, change, words] of [
      ["dropped", "drop role dropped", "password authentication failed"],
      [
        "changed",
        "alter role changed password 'other'",
        "password authentication failed",
      ],
      ["barred", "alter role barred nologin", "not permitted to log in"],
    ] as const
  ) {
    await primary.query(
      `create role ${user} login password '${TEST_PASSWORD}'`,
    );
    stuck.push([await open(user), words]);
    await primary.query(change);
  }
  const busy = await open();
  await busy.client.query("begin");
  // Half a message is a statement under way.
  using half = await Deno.connect({ hostname: "127.0.0.1", port: readWrite });
  await writeAll(half, startup("postgres", "postgres"));
  await writeAll(half, frontendMessage("Q", "select 1\0").subarray(0, 7));
  await half.read(new Uint8Array(4096));

  const dryRun = await runCtl(cluster, "switchover --dry-run");
  assertStringIncludes(dryRun, "4 would move and 9 would end");
  for (const [, words] of OBSTACLES) assertStringIncludes(dryRun, words);
  assertStringIncludes(dryRun, "does not end its transaction");
  await switchOverAndSettle(cluster);
  assertMatch(await busy.ended(), OPEN_TRANSACTION_END);
  for (const [session, words] of stuck) {
    assertStringIncludes(await session.ended(), words);
  }
  assertEquals(await plain.value("select count(*) from marks"), "1");
}

async function survivesDryRuns(cluster: PgCluster): Promise<void> {
  const { readWrite } = cluster.node(1).router;
  await using idle = await openTestSession(readWrite);
  await using large = await openTestSession(readWrite);
  await using migration = await openTestSession(readWrite);
  const read = { name: "read", text: "select * from columns" };
  await migration.client.query("create table columns as select 1 as n");
  await idle.value(read);
  await large.value({ name: "large", text: `select 1 -- ${"x".repeat(17e6)}` });
  await migration.client.query("begin; lock table columns");
  const dryRun = (): Promise<string> => runCtl(cluster, "switchover --dry-run");
  assertStringIncludes(await dryRun(), "1 × a session that does not let");
  await migration.client.query("commit");
  assertEquals(await idle.value(read), "1");
  assertEquals(await large.value("show lock_timeout"), "0");
  assertStringIncludes(await dryRun(), "1 × a session that has a prepared");
  await migration.client.query("alter table columns alter n type text");
  assertStringIncludes(await dryRun(), "2 × a session that has a prepared");
}

async function keepsCancelKeys(cluster: PgCluster): Promise<void> {
  const place = writersOf(await anyStandby(cluster));
  using connection = await connectPostgres({ place });
  await switchOverAndSettle(cluster);
  const { primary } = await cluster.settled();
  const sleeping = assertRejects(() =>
    connection.query("select pg_sleep(600)", 60_000)
  );
  await until(async () => {
    const { rows } = await primary.query(
      "select from pg_stat_activity where wait_event = 'PgSleep'",
    );
    return rows[0] ?? null;
  }, { what: "the statement runs" });
  await requestCancel(place, connection.cancelKey);
  assertMatch(
    String(await sleeping),
    /canceling statement due to user request/,
  );
}

async function outlivesRollingRestart(cluster: PgCluster): Promise<void> {
  await using reader = await openTestSession(cluster.node(1).router.readOnly);
  await reader.value(TWICE);
  const pid = await reader.value("select pg_backend_pid()");
  await underPgbench(cluster, async () => {
    await runCtl(cluster, "config set max_connections=120");
    await runCtl(cluster, "restart --all --yes");
  });
  assertEquals(await reader.value("show max_connections"), "120");
  assertNotEquals(await reader.value("select pg_backend_pid()"), pid);
  assertEquals(await reader.value(TWICE), "42");
}

async function readsItsWrites(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const { readOnly } = primary.router;
  await primary.query("create table seen (n int); grant all on seen to app");
  const options = "-c pgraft.read_after=latest";
  await using reader = await openTestSession(readOnly, {
    options,
    ...OVER_TLS,
  });
  const port = Number(await reader.value(SERVER));
  const standby = present(
    cluster.nodes.find((one) => one.port === port),
    "its server",
  );
  assert(standby !== primary);
  const count = "select count(*) from seen";
  const readWhilePaused = async (
    wish: (lsn: string) => Promise<unknown>,
  ): Promise<string> => {
    await standby.queryLocally("select pg_wal_replay_pause()");
    await until(
      async () =>
        (await standby.queryLocally("select pg_get_wal_replay_pause_state()"))
            .rows[0]?.[0] === "paused" || null,
      { what: "replay pauses" },
    );
    await primary.query("insert into seen values (1)");
    const { rows } = await primary.query("select pg_current_wal_flush_lsn()");
    const reading = wish(rows[0]?.[0] ?? "").then(() => reader.value(count));
    // A read that does not wait has its answer within these round trips.
    for (let left = 20; left > 0; left--) await standby.queryLocally("select");
    await standby.queryLocally("select pg_wal_replay_resume()");
    return await reading;
  };
  assertEquals(await readWhilePaused(() => Promise.resolve()), "1");
  await reader.value("set pgraft.read_after = off");
  assertEquals(
    await readWhilePaused((lsn) =>
      reader.value(`set pgraft.read_after = '${lsn}'`)
    ),
    "2",
  );
  await assertRejects(
    () => reader.value("set pgraft.read_after = soon"),
    Error,
    "invalid value",
  );
}

async function refusesWrongPassword(cluster: PgCluster): Promise<void> {
  const { readWrite } = cluster.node(1).router;
  for (const wrong of [{ password: "wrong" }, { user: "nobody" }]) {
    await assertRejects(
      () => openTestSession(readWrite, { ...OVER_TLS, ...wrong }),
      Error,
      "password authentication failed",
    );
  }
}

async function endsInFailover(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using session = await openTestSession(
    (await anyStandby(cluster)).router.readWrite,
  );
  await session.value("begin");
  primary.freeze();
  await assertRejects(
    () => session.value("commit"),
    Error,
    "the connection to the server is lost",
  );
  primary.thaw();
}

/** Sessions in a change of primary. */
export const SESSION_STEPS: readonly ClusterStep[] = [
  [
    "a wrong password is refused where the router ends TLS",
    refusesWrongPassword,
  ],
  [
    "idle sessions move with their role, settings, statements and channels",
    movesIdleSessions,
  ],
  [
    "sessions that can't move are named by the dry run, and told why they end",
    endsWhatCannotMove,
  ],
  [
    "a dry run ends none, and sees what has changed since the last",
    survivesDryRuns,
    ONLY_LONG,
  ],
  ["a cancel key works on the new primary", keepsCancelKeys, ONLY_LONG],
  [
    "pgbench sees no error in a switchover",
    (cluster) => underPgbench(cluster, () => switchOverAndSettle(cluster)),
    "pgbench",
  ],
  [
    "writers and readers outlive a rolling restart",
    outlivesRollingRestart,
    "pgbench",
    ONLY_LONG,
  ],
  ["a read waits for earlier commits, or for a position", readsItsWrites],
  ["a failover ends sessions with an error", endsInFailover],
];
