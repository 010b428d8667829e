import { assert, assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { writeAll } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, startup, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { connectByDirectTls, routerOf } from "../../kits/postgres/router_kit.ts";
import type { ClusterStep } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS, switchOverAndSettle } from "../../kits/postgres/session_kit.ts";

const CANNOT_CONNECT_NOW = "57P03";
/** A client requests TLS passthrough by its server name. */
const PASSED_THROUGH = { ssl: { rejectUnauthorized: false, servername: "passthrough.db" }, host: "127.0.0.1" };

async function keepsSessionsMovableWithStrictTls(cluster: PgCluster): Promise<void> {
  const { readWrite } = cluster.node(1).router;
  await (await cluster.settled()).primary.query(`create role by_certificate login password '${TEST_PASSWORD}'`);
  // No client can choose passthrough, and so skip the router's checks, until the operator allows it.
  await using openedBeforePassthrough = await openTestSession(readWrite, PASSED_THROUGH);

  await runCtl(
    cluster,
    "config set router.passthrough_name=passthrough ssl_min_protocol_version=TLSv1.3 'hba.c=hostssl all by_certificate 127.0.0.0/8 cert' hba_order=c",
  );

  const refusalOf = (options: Record<string, unknown>): Promise<string> =>
    openTestSession(readWrite, options).then(
      async (session) => `${await session.client.end()}`,
      (error) => `${error} ${error.hint}`,
    );
  await until(
    async () =>
      /client certificate.*passthrough/.test(await refusalOf({ ...OVER_TLS, user: "by_certificate" })) || null,
    { what: "a client without a certificate gets a hint about passthrough" },
  );
  await assertRejects(() => openTestSession(readWrite, { ssl: { rejectUnauthorized: false, maxVersion: "TLSv1.2" } }));

  await using terminatedTls = await openTestSession(readWrite, OVER_TLS);
  await using passedThrough = await openTestSession(readWrite, PASSED_THROUGH);
  assertStringIncludes(await runCtl(cluster, "switchover --dry-run"), "1 × a session that is encrypted");

  await switchOverAndSettle(cluster);
  for (const moved of [terminatedTls, openedBeforePassthrough]) assertEquals(await moved.value("select 1"), "1");
  await passedThrough.ended();

  await runCtl(cluster, "config set --unset ssl_min_protocol_version --unset hba.c --unset router.passthrough_name");
}

async function terminatesDirectTls(cluster: PgCluster): Promise<void> {
  using connection = await connectByDirectTls(cluster.node(1));
  assertEquals((await connection.handshake()).alpnProtocol, "postgresql");
  await writeAll(connection, startup("app", "postgres"));
  const response = new Uint8Array(100);
  await connection.read(response);
  assertStringIncludes(new TextDecoder().decode(response), "SCRAM-SHA-256-PLUS");
}

/** TLS through a router. */
export const TLS_STEPS: readonly ClusterStep[] = [
  ["the router terminates direct TLS, with any version of PostgreSQL", terminatesDirectTls],
  ["a certificate rule and ssl_ parameters leave other sessions movable", keepsSessionsMovableWithStrictTls],
];

/** Without a quorum, writers get the router's error inside TLS, and readers reach the node's own standby. */
export async function servesWithoutMajority(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [survivor, other] = await cluster.standbys();
  assert(survivor && other);
  await runCtl(cluster, "config set router.passthrough_name=passthrough");

  await other.kill();
  await primary.kill();

  const rejectionCode = async (port: number, options: Record<string, unknown>): Promise<unknown> =>
    Object(await assertRejects(() => openTestSession(port, options), Error, "pgraft: ")).code;
  const { readWrite, readOnly } = survivor.router;
  await until(async () => (await routerOf(survivor)).has_quorum ? null : true, {
    what: "the router has lost the quorum",
  });
  assertEquals(
    await Promise.all([
      rejectionCode(readWrite, OVER_TLS),
      rejectionCode(readWrite, PASSED_THROUGH),
    ]),
    [CANNOT_CONNECT_NOW, CANNOT_CONNECT_NOW],
  );

  await using reader = await until(() => openTestSession(readOnly, OVER_TLS).catch(() => null), {
    what: "the router accepts readers",
  });
  assertEquals(await reader.value("select inet_server_port()"), `${survivor.port}`);
}
