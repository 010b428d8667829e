// Edge cases in which a router could wrongly end a session, block a login or acknowledge a commit.
//
// A router is pgraft's proxy in front of PostgreSQL. Each node has one. A standalone router is a process of its own,
// which gets its routes from the nodes' API with a token. The steps share a cluster of three nodes and run in order.
// Their names are in the test at the end of this file.
//
// `startStandaloneRouter(cluster, name)` creates the token `name` for the router, and stores it in `name.token`.
// `cluster.settled()` waits until there is a primary and all standbys stream.

import { assertEquals, assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { allocatePorts } from "../../kits/base/ports.ts";
import { valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode } from "../../kits/postgres/mod.ts";
import { writersOf } from "../../kits/postgres/router_kit.ts";
import { freezeStandbys, untilSqlIsTrue, untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS, withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

/** The SQLSTATE that tells a client to try again later. */
const CANNOT_CONNECT_NOW = "57P03";
/** How many logins a router runs at once. */
const MAX_LOGINS = 8;
/** One client address may use half of the logins, so this many take all of the test's share. */
const BLOCKED_LOGINS = MAX_LOGINS / 2;

async function keepsSessionsWithNewToken(cluster: PgCluster): Promise<void> {
  await cluster.settled();
  await using router = await startStandaloneRouter(cluster, "first");
  await using session = await openTestSession(router.readWrite);
  const tokenFile = join(cluster.root, "first.token");

  // Two rotations, because the router might happen to reread its token file just before one revocation.
  for (const [oldToken, newToken] of [["first", "second"], ["second", "third"]]) {
    await Deno.writeTextFile(tokenFile, await runCtl(cluster, `token create ${newToken} --permission route`));
    await runCtl(cluster, `token revoke ${oldToken} --yes`);

    // This fails if the router ends the session when it learns of the revocation.
    await session.value("select pg_sleep(2)");
  }
}

async function obeysRevocationDespiteDeadNodes(cluster: PgCluster): Promise<void> {
  await cluster.settled();
  const deadApis = allocatePorts(3).map((port) => `https://127.0.0.1:${port}`);
  const apis = [`https://${cluster.node(1).agent.api}`, ...deadApis];
  await using router = await startStandaloneRouter(cluster, "old", `--api=${apis.join(",")}`);
  await using session = await openTestSession(router.readWrite);

  await runCtl(cluster, "token revoke old --yes");

  assertMatch(await session.ended(), ROUTER.tokenRefused);
}

/** Creates a database, locks it, and starts logins that wait for it. Disposal releases the lock and the logins. */
async function blockLoginsTo(primary: PgNode, database: string): Promise<AsyncDisposable> {
  await primary.query(`create database ${database}`);
  await using stack = new AsyncDisposableStack();
  const admin = stack.use(await primary.connect());
  // An uncommitted rename locks the database.
  await admin.query(`begin; alter database ${database} rename to renamed`);

  const logins = Promise.allSettled(
    Array.from({ length: BLOCKED_LOGINS }, () => openTestSession(primary.router.readWrite, { database })),
  );
  stack.defer(async () => {
    await admin.query("rollback");
    for (const login of await logins) if (login.status === "fulfilled") await login.value.client.end();
  });
  await untilSqlIsTrue(primary, `select count(*) = ${BLOCKED_LOGINS} from pg_locks where not granted`);
  return stack.move();
}

async function servesBesideLockedDatabase(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using _blocked = await blockLoginsTo(primary, "locked");

  await using session = await openTestSession(primary.router.readWrite, { database: "postgres" });

  assertEquals(await session.value("select 1"), "1");
}

async function reportsLoginTimeoutAsTemporary(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await using _blocked = await blockLoginsTo(primary, "slow");

  // This login waits too, until the router gives up on it (see `FLAGS`).
  const login = openTestSession(primary.router.readWrite, { database: "slow", ...OVER_TLS });
  const sqlState = await login.catch(({ code }) => code);

  assertEquals(sqlState, CANNOT_CONNECT_NOW);
}

async function ignoresTerminatedSession(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  // Like a pool's idle connection, this client does not read its server's last message.
  using idle = await connectPostgres({ address: writersOf(primary) });
  const pid = (await idle.query("select pg_backend_pid()")).rows[0]?.[0];
  const exitTimeoutMs = 10_000;
  await primary.query(`select pg_terminate_backend(${pid}, ${exitTimeoutMs})`);

  const dryRun = await runCtl(cluster, "switchover --dry-run");

  assertNotMatch(dryRun, /does not finish its transaction/);
}

/**
 * Signals a backend whose commit waits for the standbys. In the extended protocol, PostgreSQL writes CommandComplete
 * before it commits, and its warning about the signal flushes that message. The router must withhold it.
 */
async function hidesUnconfirmedCommit(cluster: PgCluster, signal: "SIGINT" | "SIGQUIT"): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query("create table if not exists orders (n int); grant all on orders to app");
  await using session = await openTestSession(primary.router.readWrite);
  const completions: unknown[] = [];
  session.client.connection.on("commandComplete", (message) => completions.push(message));

  using _frozen = await freezeStandbys(cluster);
  const insertFails = assertRejects(() => session.value({ text: "insert into orders values ($1)", values: [1] }));
  const waitingInserts = "pg_stat_activity where wait_event = 'SyncRep' and query like 'insert%'";
  await untilSqlIsTrue(primary, `select count(*) = 1 from ${waitingInserts}`);
  const pid = Number(await valueOn(primary, `select pid from ${waitingInserts}`));

  Deno.kill(pid, signal);

  await insertFails;
  assertEquals(completions, []);
}

async function keepsSessionsWhileAllNodesRestart(cluster: PgCluster): Promise<void> {
  // A primary is stopped if its pgraft is down for three election timeouts (rule R8 in docs/internals/rules.md).
  // This makes that 30 s, which outlasts the outage of 6 s below.
  await runCtl(cluster, "config set raft.election_timeout=10s");
  await cluster.settled();
  await using router = await startStandaloneRouter(cluster, "alone");
  await using reader = await openTestSession(router.readOnly);
  await using writer = await openTestSession(router.readWrite);

  // The agent is the pgraft process. PostgreSQL keeps running without it.
  for (const node of cluster.nodes) await node.killAgent();
  await writer.value("select pg_sleep(6)");
  for (const node of cluster.nodes) node.restart();
  await cluster.settled();
  await untilTrue("the router is ready again", router.isReady);

  assertEquals(await reader.value("select pg_is_in_recovery()"), "true");
  assertEquals(await writer.value("select pg_is_in_recovery()"), "false");
}

const FLAGS = {
  ...LONG_TIMEOUT_FLAGS,
  "router-max-logins": `${MAX_LOGINS}`,
  // Short, so that a blocked login soon times out.
  "router-startup-timeout": "3s",
  "router-wait-timeout": "6s",
};

Deno.test("through a router:", (t) =>
  withSessionCluster({ flags: FLAGS }, (cluster) =>
    runSteps(t, cluster, [
      ["a standalone router keeps its sessions when its token is replaced", keepsSessionsWithNewToken],
      [
        "a standalone router ends its sessions when its token is revoked, even if most --api nodes are down",
        obeysRevocationDespiteDeadNodes,
      ],
      ["logins that wait for a locked database do not block logins to other databases", servesBesideLockedDatabase],
      ["a TLS login that times out fails as temporary, not as rejected by pg_hba.conf", reportsLoginTimeoutAsTemporary],
      ["a switchover's dry run does not report a terminated session as busy", ignoresTerminatedSession],
      [
        "a commit whose wait for standbys is canceled is not reported as complete",
        (cluster) => hidesUnconfirmedCommit(cluster, "SIGINT"),
      ],
      [
        "a commit whose backend quits while waiting for standbys is not reported as complete",
        (cluster) => hidesUnconfirmedCommit(cluster, "SIGQUIT"),
      ],
      [
        "a standalone router keeps its sessions while pgraft restarts on all nodes at once",
        keepsSessionsWhileAllNodesRestart,
      ],
    ])));
