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

const WAITING = "from pg_stat_activity where wait_event = 'SyncRep' and query like 'insert%'";

async function untilTrue(node: PgNode, sql: string): Promise<void> {
  await until(async () => (await node.queryLocally(sql)).rows[0]?.[0] === "t" || null, { what: sql });
}

async function survivesNewToken(cluster: PgCluster): Promise<void> {
  await cluster.settled();
  await using router = await startStandaloneRouter(cluster, "former");
  await using session = await openTestSession(router.readWrite);
  // The router may read the file by chance just in time.
  for (const [former, next] of [["former", "second"], ["second", "third"]]) {
    await Deno.writeTextFile(
      `${cluster.root}/former.token`,
      await runCtl(cluster, `token create ${next} --permission route`),
    );
    await runCtl(cluster, `token revoke ${former} --yes`);
    await session.value("select pg_sleep(2)");
  }
}

async function obeysRevocationBesideGoneNodes(cluster: PgCluster): Promise<void> {
  await cluster.settled();
  const apis = [cluster.node(1).agent.api, ...allocatePorts(3).map((port) => `127.0.0.1:${port}`)];
  await using router = await startStandaloneRouter(cluster, "old", `--api=${apis.map((one) => `https://${one}`)}`);
  await using session = await openTestSession(router.readWrite);
  await runCtl(cluster, "token revoke old --yes");
  assertMatch(await session.ended(), ROUTER.tokenRefused);
}

async function servesBesideLockedDatabase(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create database locked");
  using admin = await primary.connect();
  await admin.query("begin; alter database locked rename to renamed");
  const patient = Array.from({ length: 4 }, () => openTestSession(primary.router.readWrite, { database: "locked" }));
  const ended = Promise.allSettled(patient);
  await untilTrue(primary, "select count(*) = 4 from pg_locks where not granted");
  await using other = await openTestSession(primary.router.readWrite);
  assertEquals(await other.value("select 1"), "1");
  const encrypted = openTestSession(primary.router.readWrite, { database: "locked", ...OVER_TLS });
  assertEquals(await encrypted.catch(({ code }) => code), "57P03", "a server's silence is no refusal by pg_hba");
  await admin.query("rollback");
  for (const one of await ended) if (one.status === "fulfilled") await one.value.client.end();
}

async function ignoresEndedSessions(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  // Like a pool's idle connection, this client does not read its server's last message.
  using idle = await connectPostgres({ place: writersOf(primary) });
  const { rows } = await idle.query("select pg_backend_pid()");
  await primary.query(`select pg_terminate_backend(${rows[0]?.[0]}, 10000)`);
  assertNotMatch(await runCtl(cluster, "switchover --dry-run"), /does not finish its transaction/);
}

async function outlivesAllAgents(cluster: PgCluster): Promise<void> {
  // The guard stops a primary whose agent is gone for three election timeouts (R8).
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
  const standbys = await cluster.standbys();
  for (const one of standbys) one.freezePostgres();
  using _thawing = { [Symbol.dispose]: () => standbys.forEach((one) => one.thaw()) };
  const failing = assertRejects(() => session.value({ text: "insert into orders values ($1)", values: [1] }));
  await untilTrue(primary, `select count(*) = 1 ${WAITING}`);
  Deno.kill(Number((await primary.queryLocally(`select pid ${WAITING}`)).rows[0]?.[0]), signal);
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
      ["a router that runs alone keeps its sessions when its token is replaced", survivesNewToken],
      ["and ends them when that is revoked, although --api names nodes that are gone", obeysRevocationBesideGoneNodes],
      ["logins that wait for a locked database keep no others out", servesBesideLockedDatabase],
      ["a dry run does not take an ended session for a busy one", ignoresEndedSessions],
      ["a statement whose wait is cancelled does not complete", (one) => hidesUnconfirmedCommit(one, "SIGINT")],
      ["nor does one whose server stops at once", (one) => hidesUnconfirmedCommit(one, "SIGQUIT")],
      ["a router that runs alone keeps its sessions while pgraft restarts on all nodes at once", outlivesAllAgents],
    ])));
