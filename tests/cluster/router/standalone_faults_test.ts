// Tests `pgraft router` as a process of its own, during drains, restarts and stalls, and before it has any routes.

import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pause, systemClock, writeAll } from "../../../base/mod.ts";
import { bytesOfRawText, CANCEL_REQUEST, encodeRawMessage, rawInteger } from "../../../pg/protocol/mod.ts";
import { generateCa } from "../../../server/members/credentials/certificates.ts";
import { writeRouterCertificate } from "../../../server/router/standalone/certificate.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { authorityFileOf, type PgCluster, startup } from "../../kits/postgres/mod.ts";
import { testOnCluster } from "../../kits/postgres/scenario_kit.ts";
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

const CLIENT_PAUSE_MS = 20;
/** A header of the PROXY protocol, version 2, for a client at 10.9.9.9. */
const PROXY_HEADER = "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\x09\x09\x09\x7f\0\0\x01\x03\xe8\x1d\x08";
const COUNT_SLEEPING = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";

/** Sends SIGTERM, and waits until the router has begun to drain. */
async function startDrain(router: StandaloneRouter): Promise<void> {
  router.terminate();
  await until(async () => await router.isReady() ? null : true, { what: "the router reports that it is not ready" });
}

/** Sends the session's cancel request to another port, while its statement runs on the primary. */
async function assertCancelArrives(cluster: PgCluster, session: TestSession, port: number): Promise<void> {
  const { primary } = await cluster.settled();
  const outcome = session.value("select pg_sleep(60)").catch(String);
  await until(async () => (await primary.query(COUNT_SLEEPING)).rows[0]?.[0] === "1" || null, {
    what: "the statement is running",
  });

  using connection = await Deno.connect({ hostname: "127.0.0.1", port });
  const { processID, secretKey } = session.client;
  await connection.write(
    bytesOfRawText(
      encodeRawMessage("", [CANCEL_REQUEST, processID, secretKey].map((field) => rawInteger(field)).join("")),
    ),
  );
  assertMatch(await outcome, /due to user request/);
}

async function drainsUntilEmpty(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "drained", "--drain-timeout=1h");
  await using other = await startStandaloneRouter(cluster, "other");
  {
    await using session = await openTestSession(router.readWrite, OVER_TLS);
    await session.value("set app.tenant = 'a'");
    for (let left = 12; left > 0; left--) await assertCancelArrives(cluster, session, other.readWrite);

    await startDrain(router);
    await assertRejects(() => openTestSession(router.readWrite, OVER_TLS), Error, "ECONNREFUSED");

    await switchOverAndSettle(cluster);
    assertEquals(await session.value("show app.tenant"), "a");
    await assertCancelArrives(cluster, session, other.readWrite);
  }
  assertEquals(await router.exitCode, 0);

  // The second router exits as soon as its last session has ended.
  await using session = await openTestSession(other.readWrite, OVER_TLS);
  await session.value("begin");
  await startDrain(other);
  await session.ended();
  assertEquals(await other.exitCode, 0);
}

async function endsBetweenTransactions(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "ending", "--drain-timeout=20s");
  await using idle = await openTestSession(router.readOnly, OVER_TLS);
  await using busy = await openTestSession(router.readWrite, OVER_TLS);
  await using stuck = await openTestSession(router.readWrite, OVER_TLS);
  for (const session of [busy, stuck]) await session.value("begin");

  await startDrain(router);
  assertMatch(await idle.ended(), ROUTER.stopping);

  assertEquals(await busy.value("select 1"), "1");
  await busy.value("commit");
  assertMatch(await busy.ended(), ROUTER.stopping);

  // A second SIGTERM stops the router although `stuck` is still in its transaction.
  router.terminate();
  assertEquals(await router.exitCode, 0);
}

async function outlivesRollingRestart(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "front");
  await (await cluster.settled()).primary.query("create table turns (n int); grant all on turns to app");
  await using writer = await openTestSession(router.readWrite, OVER_TLS);
  await using reader = await openTestSession(router.readOnly, OVER_TLS);
  const write = { name: "write", text: "insert into turns values ($1)", values: [1] };
  const read = { name: "read", text: "select $1::int", values: [1] };
  const logInAnd = async (port: number, query: PgQuery): Promise<void> => {
    await using session = await openTestSession(port, OVER_TLS);
    await session.value(query);
  };

  const clients = Object.entries({
    writer: () => writer.value(write),
    reader: () => reader.value(read),
    "new writer": () => logInAnd(router.readWrite, write),
    "new reader": () => logInAnd(router.readOnly, read),
  });

  const errors = new Set<string>();
  let isDone = false;
  const running = clients.map(async ([name, act]) => {
    for (; !isDone; await pause(systemClock(), CLIENT_PAUSE_MS)) {
      await act().catch((error: unknown) => errors.add(`${name}: ${error}`));
    }
  });

  try {
    const { primary } = await cluster.settled();
    for (const node of [primary, ...await cluster.standbys()]) {
      await node.agent.terminate();
      node.restart();
      await cluster.settled();
    }
  } finally {
    isDone = true;
    await Promise.all(running);
  }

  assertEquals([...errors], []);
}

/** Stops the primary's node while a process is frozen, from `secondsBefore` the stop until `secondsAfter` it. */
async function outlivesSlowStop(
  cluster: PgCluster,
  { frozen, secondsBefore, secondsAfter }: {
    frozen: "checkpointer" | "router";
    secondsBefore: number;
    secondsAfter: number;
  },
): Promise<void> {
  await using router = await startStandaloneRouter(cluster, frozen);
  const { primary } = await cluster.settled();
  const [standby = primary] = await cluster.standbys();
  await using session = await openTestSession(router.readWrite, OVER_TLS);
  await session.value("set app.tenant = 'a'");

  const { rows } = await primary.query("select pid from pg_stat_activity where backend_type = 'checkpointer'");
  const pid = frozen === "router" ? router.pid : Number(rows[0]?.[0]);
  Deno.kill(pid, "SIGSTOP");
  await standby.query(`select pg_sleep(${secondsBefore})`);
  const stall = standby.query(`select pg_sleep(${secondsAfter})`).finally(() => Deno.kill(pid, "SIGCONT"));
  await Promise.allSettled([primary.agent.terminate(), stall]);
  primary.restart();
  await cluster.settled();

  assertEquals(await session.value("show app.tenant"), "a");
}

async function reloadsCertificates(cluster: PgCluster): Promise<void> {
  const link = join(cluster.root, "mounted");
  /** Replaces the files as Kubernetes does, and returns the authority of the router's certificate. */
  const mount = async (apiAuthority?: string): Promise<string> => {
    const directory = await Deno.makeTempDir({ dir: cluster.root });
    const authority = generateCa();
    await writeRouterCertificate(directory, authority);
    await Deno.writeTextFile(join(directory, "ca.crt"), apiAuthority ?? authority.certificate.toString());
    await Deno.symlink(directory, `${link}.new`);
    await Deno.rename(`${link}.new`, link);
    return authority.certificate.toString();
  };
  const clusterCa = await Deno.readTextFile(authorityFileOf(cluster.node(1).agent));

  // At first the router trusts a CA that is not the cluster's.
  await mount();
  const files = [`--ca-file=${link}/ca.crt`, `--tls-cert=${link}/router.crt`, `--tls-key=${link}/router.key`];
  await using router = await spawnStandaloneRouter(cluster, "renewed", ...files);
  await until(() => /code=router_waiting_for_routes url=https:.*certificate/.test(router.log()) || null, {
    what: "the router logs the certificate error",
  });
  assertEquals(await router.isReady(), false);

  for (let left = 2; left > 0; left--) {
    const ssl = { ca: await mount(clusterCa), servername: "localhost" };
    await until(async () => {
      await using session = await openTestSession(router.readWrite, { ssl });
      return await session.value("select 1");
    }, { what: "the router uses the new certificate" });
  }
}

/** Starts a router that trusts the wrong CA, and so has no routes. The function gives it the right one. */
async function spawnWithoutRoutes(
  cluster: PgCluster,
  name: string,
  ...args: string[]
): Promise<[StandaloneRouter, (waitingClients: number) => Promise<void>]> {
  const caFile = join(cluster.root, `${name}.crt`);
  await Deno.writeTextFile(caFile, generateCa().certificate.toString());
  const router = await spawnStandaloneRouter(cluster, name, `--ca-file=${caFile}`, ...args);
  await until(() => router.log().includes("code=router_listening") || null, { what: "the router listens" });
  const repairOnceWaiting = async (clients: number): Promise<void> => {
    await until(async () => {
      const metrics = await (await fetch(`http://127.0.0.1:${router.health}/metrics`)).text();
      return new RegExp(`^pgraft_router_waiting\\w* ${clients}$`, "m").test(metrics) || null;
    }, { what: "the clients wait" });
    await Deno.copyFile(authorityFileOf(cluster.node(1).agent), caFile);
  };
  return [router, repairOnceWaiting];
}

async function encryptsEarlyClients(cluster: PgCluster): Promise<void> {
  const [router, repairOnceWaiting] = await spawnWithoutRoutes(cluster, "early", "--encrypt-loopback");
  await using _router = router;
  const isEncrypted = async (options: typeof OVER_TLS): Promise<string> => {
    await using session = await openTestSession(router.readWrite, options);
    return await session.value("select ssl from pg_stat_ssl where pid = pg_backend_pid()");
  };

  const [withTls, withoutTls] = await Promise.all([isEncrypted(OVER_TLS), isEncrypted({}), repairOnceWaiting(2)]);

  assertEquals([withTls, withoutTls], ["true", "true"]);
}

async function checksEarlyClients(cluster: PgCluster): Promise<void> {
  await runCtl(cluster, "config set 'hba.anyone=host all all all scram-sha-256'");
  const [router, repairOnceWaiting] = await spawnWithoutRoutes(cluster, "guarded", "--proxy-protocol=true");
  await using _router = router;
  const client = await Deno.connect({ hostname: "127.0.0.1", port: router.readWrite });

  await writeAll(client, bytesOfRawText(PROXY_HEADER));
  await writeAll(client, startup("postgres", "postgres"));
  await repairOnceWaiting(1);

  assertMatch(await new Response(client.readable).text(), /an explicit role name and address is required/);
  await runCtl(cluster, "config set --unset hba.anyone");
}

testOnCluster("a standalone router", { flags: { "postgresql-on-stop": "stop" } }, [
  ["serves its sessions while draining, including cancel requests sent to another router", drainsUntilEmpty],
  ["terminates sessions between transactions when the drain timeout approaches", endsBetweenTransactions],
  ["logs why it has no routes, and reloads replaced certificates", reloadsCertificates],
  ["lets clients wait for its first routes, and then encrypts their sessions", encryptsEarlyClients],
  ["checks a client that has waited for its first routes against pg_hba.conf", checksEarlyClients],
  ["shows its clients no error while each node is restarted in turn", outlivesRollingRestart],
  [
    "keeps a session while a stopping primary's checkpoint is slow",
    (cluster) => outlivesSlowStop(cluster, { frozen: "checkpointer", secondsBefore: 0, secondsAfter: 8 }),
  ],
  [
    "keeps a session if it is frozen while the primary stops",
    (cluster) => outlivesSlowStop(cluster, { frozen: "router", secondsBefore: 2.5, secondsAfter: 1 }),
  ],
]);
