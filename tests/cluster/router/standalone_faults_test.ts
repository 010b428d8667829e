// A standalone router is `pgraft router`: a proxy in a process of its own, which gets its routes from the nodes' API.
// These steps test it during restarts and stalls, before it has any routes, and while it drains: after SIGTERM it
// accepts no new client, and serves the others until --drain-timeout.
//
// The steps share a cluster of three nodes and run in order. Each step or group of steps starts its own router, with a
// new token whose name it chooses. A session that still has its `app.tenant` has been kept, and has not reconnected.

import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pause, systemClock, writeAll } from "../../../base/mod.ts";
import { bytesOfRawText, CANCEL_REQUEST, encodeRawMessage, rawInteger } from "../../../pg/protocol/mod.ts";
import { generateCa } from "../../../server/members/credentials/certificates.ts";
import { writeRouterCertificate } from "../../../server/router/standalone/certificate.ts";
import { until } from "../../kits/nodes/mod.ts";
import { valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf, type PgCluster, startup, withPgCluster } from "../../kits/postgres/mod.ts";
import { repeatDuring, untilStatementSleeps, untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import {
  openTestSession,
  OVER_TLS,
  type PgQuery,
  switchOverAndSettle,
  type TestSession,
} from "../../kits/postgres/session_kit.ts";
import {
  spawnStandaloneRouter,
  type StandaloneRouter,
  startStandaloneRouter,
} from "../../kits/postgres/standalone_router.ts";
import { ROUTER } from "../../wording/patterns/router.ts";

/** Sends SIGTERM, and waits until the router has begun to drain. */
async function startDrain(router: StandaloneRouter): Promise<void> {
  router.terminate();
  await untilTrue("the router reports that it is not ready", async () => !await router.isReady());
}

function cancelRequestOf({ client }: TestSession): Uint8Array {
  const body = rawInteger(CANCEL_REQUEST) + rawInteger(client.processID) + rawInteger(client.secretKey);
  // Like a startup packet, it has no type byte.
  return bytesOfRawText(encodeRawMessage("", body));
}

/** Asserts that a cancel request that is sent to this router stops a statement of the session. */
async function assertCancelsThrough(cluster: PgCluster, router: StandaloneRouter, session: TestSession): Promise<void> {
  const { primary } = await cluster.settled();
  const outcome = session.value("select pg_sleep(60)").catch(String);
  await untilStatementSleeps(primary);

  using connection = await Deno.connect({ hostname: "127.0.0.1", port: router.readWrite });
  await connection.write(cancelRequestOf(session));

  assertMatch(await outcome, /due to user request/);
}

/** The session is on `router`, whose drain timeout never expires. `other` has the default of 5 seconds. */
async function runDrainSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "drained", "--drain-timeout=1h");
  await using other = await startStandaloneRouter(cluster, "other");
  await using sessionScope = new AsyncDisposableStack();
  const session = sessionScope.use(await openTestSession(router.readWrite, OVER_TLS));
  await session.value("set app.tenant = 'a'");

  await runSteps(t, cluster, [
    // `other` does not have the session, so it must pass each request on. The number is arbitrary.
    ["receives each of a dozen cancel requests that are sent to another router", async () => {
      for (let count = 0; count < 12; count++) await assertCancelsThrough(cluster, other, session);
    }],

    ["refuses new connections while it drains", async () => {
      await startDrain(router);

      await assertRejects(() => openTestSession(router.readWrite, OVER_TLS), Error, "ECONNREFUSED");
    }],

    ["keeps its session through a switchover while it drains", async () => {
      await switchOverAndSettle(cluster);

      assertEquals(await session.value("show app.tenant"), "a");
    }],

    ["still receives cancel requests while it drains", () => assertCancelsThrough(cluster, other, session)],

    ["exits as soon as its last client has disconnected", async () => {
      await sessionScope.disposeAsync();

      assertEquals(await router.exitCode, 0);
    }],

    ["exits despite an open transaction when the drain timeout expires", async () => {
      await using stuck = await openTestSession(other.readWrite, OVER_TLS);
      await stuck.value("begin");

      await startDrain(other);

      await stuck.ended();
      assertEquals(await other.exitCode, 0);
    }],
  ]);
}

/** In the second half of this drain of 20 seconds, the router ends each session that is between transactions. */
async function runDrainTimeoutSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "ending", "--drain-timeout=20s");
  await using idle = await openTestSession(router.readOnly, OVER_TLS);
  await using busy = await openTestSession(router.readWrite, OVER_TLS);
  await using stuck = await openTestSession(router.readWrite, OVER_TLS);
  await busy.value("begin");
  await stuck.value("begin");

  await runSteps(t, cluster, [
    ["ends an idle session when the drain timeout approaches", async () => {
      await startDrain(router);

      assertMatch(await idle.ended(), ROUTER.stopping);
    }],

    ["lets a transaction commit before it ends that session", async () => {
      assertEquals(await busy.value("select 1"), "1");
      await busy.value("commit");

      assertMatch(await busy.ended(), ROUTER.stopping);
    }],

    ["exits cleanly after a second SIGTERM, although a transaction is still open", async () => {
      router.terminate();

      assertEquals(await router.exitCode, 0);
    }],
  ]);
}

/**
 * Points a symbolic link at a new directory, as Kubernetes does for a secret. The directory has a new certificate for
 * the router, and `apiCa` as the CA to trust for the nodes' API. Returns the CA of the router's certificate.
 */
async function mountCertificates(cluster: PgCluster, link: string, apiCa: string): Promise<string> {
  const directory = await Deno.makeTempDir({ dir: cluster.root });
  const routerCa = generateCa();
  await writeRouterCertificate(directory, routerCa);
  await Deno.writeTextFile(join(directory, "ca.crt"), apiCa);
  await Deno.symlink(directory, `${link}.new`);
  await Deno.rename(`${link}.new`, link);
  return routerCa.certificate.toString();
}

/** Waits until a client that trusts only this CA can run a query. */
async function untilServesWithCa(router: StandaloneRouter, ca: string): Promise<void> {
  await until(async () => {
    await using session = await openTestSession(router.readWrite, { ssl: { ca, servername: "localhost" } });
    return await session.value("select 1");
  }, { what: "the router uses the new certificate" });
}

function createUnrelatedCa(): string {
  return generateCa().certificate.toString();
}

async function runCertificateSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const clusterCa = await Deno.readTextFile(authorityFileOf(cluster.node(1).agent));
  const link = join(cluster.root, "mounted");
  await mountCertificates(cluster, link, createUnrelatedCa());
  const fileArgs = [`--ca-file=${link}/ca.crt`, `--tls-cert=${link}/router.crt`, `--tls-key=${link}/router.key`];
  await using router = await spawnStandaloneRouter(cluster, "renewed", ...fileArgs);

  await runSteps(t, cluster, [
    ["logs why it is not ready if it trusts the wrong CA", async () => {
      const logLine = /code=router_waiting_for_routes url=https:.*certificate/;

      await untilTrue("the router logs the certificate error", () => logLine.test(router.log()));

      assertEquals(await router.isReady(), false);
    }],

    ["starts to serve when its files are replaced with the right CA", async () => {
      const routerCa = await mountCertificates(cluster, link, clusterCa);

      await untilServesWithCa(router, routerCa);
    }],

    ["reloads a certificate that is replaced while it serves", async () => {
      const routerCa = await mountCertificates(cluster, link, clusterCa);

      await untilServesWithCa(router, routerCa);
    }],
  ]);
}

interface RouterWithoutRoutes extends StandaloneRouter {
  /** Waits until this many clients wait, and then gives the router the right CA, so that it gets its routes. */
  provideRoutesOnceWaiting(clients: number): Promise<void>;
}

/** Starts a router that listens, but has no routes because it trusts the wrong CA. */
async function spawnWithoutRoutes(cluster: PgCluster, name: string, flag: string): Promise<RouterWithoutRoutes> {
  const caFile = join(cluster.root, `${name}.crt`);
  await Deno.writeTextFile(caFile, createUnrelatedCa());
  const router = await spawnStandaloneRouter(cluster, name, `--ca-file=${caFile}`, flag);
  await untilTrue("the router listens", () => router.log().includes("code=router_listening"));
  return {
    ...router,
    async provideRoutesOnceWaiting(clients): Promise<void> {
      await untilTrue("the clients wait", async () => {
        const metrics = await (await fetch(`http://127.0.0.1:${router.health}/metrics`)).text();
        return new RegExp(`^pgraft_router_waiting\\w* ${clients}$`, "m").test(metrics);
      });
      await Deno.copyFile(authorityFileOf(cluster.node(1).agent), caFile);
    },
  };
}

/** Runs a query in a new session, and returns its first value. */
async function queryOnce(port: number, query: PgQuery, options = OVER_TLS): Promise<string> {
  await using session = await openTestSession(port, options);
  return await session.value(query);
}

async function encryptsEarlyClients(cluster: PgCluster): Promise<void> {
  // With this flag, the router uses TLS to PostgreSQL even for a loopback client that does not request it.
  await using router = await spawnWithoutRoutes(cluster, "early", "--encrypt-loopback");
  const isEncryptedOnServer = "select ssl from pg_stat_ssl where pid = pg_backend_pid()";
  const withoutTls = {};

  // Both clients connect while the router has no routes, and are served once it gets them.
  const [forTlsClient, forPlainClient] = await Promise.all([
    queryOnce(router.readWrite, isEncryptedOnServer, OVER_TLS),
    queryOnce(router.readWrite, isEncryptedOnServer, withoutTls),
    router.provideRoutesOnceWaiting(2),
  ]);

  assertEquals(forTlsClient, "true");
  assertEquals(forPlainClient, "true");
}

/** A header of the PROXY protocol, version 2, for a client at 10.9.9.9. */
const PROXY_HEADER = "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\x09\x09\x09\x7f\0\0\x01\x03\xe8\x1d\x08";

async function checksEarlyClients(cluster: PgCluster): Promise<void> {
  // The client claims to be the superuser postgres, at 10.9.9.9.
  // A rule for all roles and addresses is not enough for a superuser to log in through a router.
  await runCtl(cluster, "config set 'hba.anyone=host all all all scram-sha-256'");
  await using router = await spawnWithoutRoutes(cluster, "guarded", "--proxy-protocol=true");
  const client = await Deno.connect({ hostname: "127.0.0.1", port: router.readWrite });
  await writeAll(client, bytesOfRawText(PROXY_HEADER));
  await writeAll(client, startup("postgres", "postgres"));

  await router.provideRoutesOnceWaiting(1);

  const response = await new Response(client.readable).text();
  assertMatch(response, /an explicit role name and address is required/);
  await runCtl(cluster, "config set --unset hba.anyone");
}

/** Stops and starts pgraft with its PostgreSQL on each node, the primary first. */
async function restartEachNode(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  for (const node of [primary, ...await cluster.standbys()]) {
    await node.agent.terminate();
    node.restart();
    await cluster.settled();
  }
}

const CLIENT_PAUSE_MS = 20;

async function hidesRollingRestart(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "front");
  await (await cluster.settled()).primary.query("create table turns (n int); grant all on turns to app");
  await using writer = await openTestSession(router.readWrite, OVER_TLS);
  await using reader = await openTestSession(router.readOnly, OVER_TLS);
  const write = { name: "write", text: "insert into turns values ($1)", values: [1] };
  const read = { name: "read", text: "select $1::int", values: [1] };
  const errors = new Set<string>();
  const client = (name: string, query: () => Promise<unknown>) => async (): Promise<void> => {
    await query().catch((error) => errors.add(`${name}: ${error}`));
    await pause(systemClock(), CLIENT_PAUSE_MS);
  };

  await repeatDuring(
    restartEachNode(cluster),
    client("writer", () => writer.value(write)),
    client("reader", () => reader.value(read)),
    client("new writer", () => queryOnce(router.readWrite, write)),
    client("new reader", () => queryOnce(router.readOnly, read)),
  );

  assertEquals([...errors], []);
}

/** Restarts the primary's node, with a process frozen from `secondsBefore` the stop begins until `secondsAfter`. */
async function restartPrimaryWhileFrozen(
  cluster: PgCluster,
  { pid, secondsBefore, secondsAfter }: { pid: number; secondsBefore: number; secondsAfter: number },
): Promise<void> {
  const { primary } = await cluster.settled();
  Deno.kill(pid, "SIGSTOP");
  await pause(systemClock(), secondsBefore * 1000);
  const thawing = pause(systemClock(), secondsAfter * 1000).then(() => Deno.kill(pid, "SIGCONT"));
  await Promise.allSettled([primary.agent.terminate(), thawing]);
  primary.restart();
  await cluster.settled();
}

async function survivesSlowCheckpoint(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "checkpointer");
  const { primary } = await cluster.settled();
  await using session = await openTestSession(router.readWrite, OVER_TLS);
  await session.value("set app.tenant = 'a'");
  const pid = Number(await valueOn(primary, "select pid from pg_stat_activity where backend_type = 'checkpointer'"));

  // PostgreSQL cannot finish its shutdown checkpoint while the checkpointer is frozen.
  await restartPrimaryWhileFrozen(cluster, { pid, secondsBefore: 0, secondsAfter: 8 });

  assertEquals(await session.value("show app.tenant"), "a");
}

async function survivesOwnStall(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "router");
  await cluster.settled();
  await using session = await openTestSession(router.readWrite, OVER_TLS);
  await session.value("set app.tenant = 'a'");

  // The 3.5 seconds in all are less than the 5 after which a node forgets a silent router, and stops waiting for it.
  await restartPrimaryWhileFrozen(cluster, { pid: router.pid, secondsBefore: 2.5, secondsAfter: 1 });

  assertEquals(await session.value("show app.tenant"), "a");
}

/** Stopping pgraft also stops its PostgreSQL. */
const FLAGS = { ...LONG_TIMEOUT_FLAGS, "postgresql-on-stop": "stop" };

Deno.test("a standalone router", (t) =>
  withPgCluster({ flags: FLAGS }, async (cluster) => {
    await runDrainSteps(t, cluster);
    await runDrainTimeoutSteps(t, cluster);
    await runCertificateSteps(t, cluster);
    await runSteps(t, cluster, [
      ["encrypts the server connections of clients that have waited for its first routes", encryptsEarlyClients],
      ["checks a client that has waited for its first routes against pg_hba.conf", checksEarlyClients],
      ["shows its clients no error while each node is restarted in turn", hidesRollingRestart],
      ["keeps a session while a stopping primary's checkpoint is slow", survivesSlowCheckpoint],
      ["keeps a session if it is frozen while the primary stops", survivesOwnStall],
    ]);
  }));
