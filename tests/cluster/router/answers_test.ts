// Edge cases in which a router could wrongly end a session, block a login or acknowledge a commit.

import { assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { allocatePorts } from "../../kits/base/ports.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { writersOf } from "../../kits/postgres/router_kit.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

const CANNOT_CONNECT_NOW = "57P03";
const FROM_WAITING_INSERTS = "from pg_stat_activity where wait_event = 'SyncRep' and query like 'insert%'";

async function untilTrue(node: PgNode, sql: string): Promise<void> {
  await until(async () => (await node.queryLocally(sql)).rows[0]?.[0] === "t" || null, { what: sql });
}

async function survivesNewToken(cluster: PgCluster): Promise<void> {
  await cluster.settled();
  await using router = await startStandaloneRouter(cluster, "former");
  await using session = await openTestSession(router.readWrite);

  // Two rotations, because the router might happen to reread the token file just before one revocation.
  for (const [former, next] of [["former", "second"], ["second", "third"]]) {
    await Deno.writeTextFile(
      `${cluster.root}/former.token`,
      await runCtl(cluster, `token create ${next} --permission route`),
    );
    await runCtl(cluster, `token revoke ${former} --yes`);
    await session.value("select pg_sleep(2)");
  }
}

async function obeysRevocationDespiteDeadNodes(cluster: PgCluster): Promise<void> {
  await cluster.settled();
  const apis = [cluster.node(1).agent.api, ...allocatePorts(3).map((port) => `127.0.0.1:${port}`)];
  await using router = await startStandaloneRouter(
    cluster,
    "old",
    `--api=${apis.map((address) => `https://${address}`)}`,
  );
  await using session = await openTestSession(router.readWrite);

  await runCtl(cluster, "token revoke old --yes");
  assertMatch(await session.ended(), ROUTER.tokenRefused);
}

async function servesBesideLockedDatabase(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create database locked");
  using admin = await primary.connect();

  // The uncommitted rename locks the database, so logins to it block.
  await admin.query("begin; alter database locked rename to renamed");
  const blockedLogins = Array.from(
    { length: 4 },
    () => openTestSession(primary.router.readWrite, { database: "locked" }),
  );
  const loginResults = Promise.allSettled(blockedLogins);
  await untilTrue(primary, "select count(*) = 4 from pg_locks where not granted");

  await using other = await openTestSession(primary.router.readWrite);
  assertEquals(await other.value("select 1"), "1");

  const encrypted = openTestSession(primary.router.readWrite, { database: "locked", ...OVER_TLS });
  assertEquals(
    await encrypted.catch(({ code }) => code),
    CANNOT_CONNECT_NOW,
    "a timeout is not a rejection by pg_hba.conf",
  );

  await admin.query("rollback");
  for (const login of await loginResults) if (login.status === "fulfilled") await login.value.client.end();
}

async function ignoresEndedSessions(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  // Like a pool's idle connection, this client does not read its server's last message.
  using idle = await connectPostgres({ address: writersOf(primary) });
  const { rows } = await idle.query("select pg_backend_pid()");
  await primary.query(`select pg_terminate_backend(${rows[0]?.[0]}, 10000)`);

  assertNotMatch(await runCtl(cluster, "switchover --dry-run"), /does not finish its transaction/);
}

async function outlivesAllAgents(cluster: PgCluster): Promise<void> {
  // The guard stops a primary whose agent is down for three election timeouts (R8).
  await runCtl(cluster, "config set raft.election_timeout=10s");
  await cluster.settled();
  await using router = await startStandaloneRouter(cluster, "alone");
  await using reader = await openTestSession(router.readOnly);
  await using writer = await openTestSession(router.readWrite);

  for (const node of cluster.nodes) await node.killAgent();
  await writer.value("select pg_sleep(6)");
  for (const node of cluster.nodes) node.restart();
  await cluster.settled();

  await until(async () => await router.isReady() || null, { what: "the router is ready again" });
  assertEquals(await reader.value("select pg_is_in_recovery()"), "true");
  assertEquals(await writer.value("select pg_is_in_recovery()"), "false");
}

/** In the extended protocol, PostgreSQL writes CommandComplete before it commits, and any warning flushes that. */
async function hidesUnconfirmedCommit(cluster: PgCluster, signal: "SIGINT" | "SIGQUIT"): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create table if not exists orders (n int); grant all on orders to app");
  await using session = await openTestSession(primary.router.readWrite);
  let completed = 0;
  session.client.connection.on("commandComplete", () => completed += 1);

  // With the standbys frozen, the commit waits for synchronous replication.
  const standbys = await cluster.standbys();
  for (const standby of standbys) standby.freezePostgres();
  using _thawing = { [Symbol.dispose]: () => standbys.forEach((standby) => standby.thaw()) };
  const failing = assertRejects(() => session.value({ text: "insert into orders values ($1)", values: [1] }));
  await untilTrue(primary, `select count(*) = 1 ${FROM_WAITING_INSERTS}`);

  Deno.kill(Number((await primary.queryLocally(`select pid ${FROM_WAITING_INSERTS}`)).rows[0]?.[0]), signal);
  await failing;
  assertEquals(completed, 0);
}

const FLAGS = {
  ...LONG_TIMEOUT_FLAGS,
  "router-startup-timeout": "3s",
  "router-wait-timeout": "6s",
  "router-max-logins": "8",
};

Deno.test("through a router:", (t) =>
  withSessionCluster({ flags: FLAGS }, (cluster) =>
    runSteps(t, cluster, [
      ["a standalone router keeps its sessions when its token is replaced", survivesNewToken],
      [
        "a standalone router ends its sessions when its token is revoked, even if most --api nodes are down",
        obeysRevocationDespiteDeadNodes,
      ],
      ["logins that wait for a locked database do not block logins to other databases", servesBesideLockedDatabase],
      ["a dry run does not report a terminated session as busy", ignoresEndedSessions],
      [
        "a commit whose wait for standbys is canceled is not reported as complete",
        (cluster) => hidesUnconfirmedCommit(cluster, "SIGINT"),
      ],
      [
        "a commit whose backend quits while waiting for standbys is not reported as complete",
        (cluster) => hidesUnconfirmedCommit(cluster, "SIGQUIT"),
      ],
      ["a standalone router keeps its sessions while pgraft restarts on all nodes at once", outlivesAllAgents],
    ])));
