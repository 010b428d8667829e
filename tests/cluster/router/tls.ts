// Steps of router_test.ts for TLS through a router, pgraft's proxy on each node.
//
// By default the router terminates TLS, so it can read a session and move it to the new primary in a switchover. With
// passthrough it only forwards the encrypted bytes, which a client certificate needs, and cannot move the session.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { writeAll } from "../../../base/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, startup, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { connectByDirectTls } from "../../kits/postgres/router_kit.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { runSteps } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS, switchOverAndSettle } from "../../kits/postgres/session_kit.ts";

/** The setting with which the operator allows passthrough, for server names that start with "passthrough.". */
export const ALLOW_PASSTHROUGH = "router.passthrough_name=passthrough";
/** The options of a client that requests passthrough by such a name. */
export const WITH_PASSTHROUGH = { ssl: { rejectUnauthorized: false, servername: "passthrough.db" }, host: "127.0.0.1" };

const STRICT_TLS_SETTINGS = [
  ALLOW_PASSTHROUGH,
  "ssl_min_protocol_version=TLSv1.3",
  // A pg_hba rule named "c", which comes before all others.
  "'hba.c=hostssl all by_certificate 127.0.0.0/8 cert'",
  "hba_order=c",
];

/** Direct TLS is a handshake without PostgreSQL's SSLRequest, which servers support only since version 17. */
async function terminatesDirectTls(cluster: PgCluster): Promise<void> {
  using connection = await connectByDirectTls(cluster.node(1));
  const { alpnProtocol } = await connection.handshake();

  await writeAll(connection, startup("app", "postgres"));
  const authenticationRequest = new Uint8Array(100);
  await connection.read(authenticationRequest);

  assertEquals(alpnProtocol, "postgresql");
  assertStringIncludes(new TextDecoder().decode(authenticationRequest), "SCRAM-SHA-256-PLUS");
}

/** Returns the message and the hint with which a login fails, or "" if it succeeds. */
async function loginErrorOf(port: number, options: Record<string, unknown>): Promise<string> {
  const session = await openTestSession(port, options).catch((error) => `${error} ${error.hint}`);
  if (typeof session === "string") return session;
  await session.client.end();
  return "";
}

/** The first step applies strict TLS settings, which stay until the last has finished. */
async function runStrictTlsSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const port = cluster.node(1).router.readWrite;
  const { primary } = await cluster.settled();
  await primary.query(`create role by_certificate login password '${TEST_PASSWORD}'`);
  await using requestedTooEarly = await openTestSession(port, WITH_PASSTHROUGH);

  await runSteps(t, cluster, [
    ["a role that needs a client certificate gets a hint to use passthrough", async () => {
      await runCtl(cluster, `config set ${STRICT_TLS_SETTINGS.join(" ")}`);

      await untilTrue("the login fails with the hint", async () => {
        const error = await loginErrorOf(port, { ...OVER_TLS, user: "by_certificate" });
        return /client certificate.*passthrough/.test(error);
      });
    }],

    ["the router obeys ssl_min_protocol_version", async () => {
      await assertRejects(() => openTestSession(port, { ssl: { rejectUnauthorized: false, maxVersion: "TLSv1.2" } }));
    }],
  ]);

  await using terminatedByRouter = await openTestSession(port, OVER_TLS);
  await using passedThrough = await openTestSession(port, WITH_PASSTHROUGH);

  await runSteps(t, cluster, [
    ["a dry run reports that a passthrough session cannot move", async () => {
      const dryRun = await runCtl(cluster, "switchover --dry-run");

      assertStringIncludes(dryRun, "1 × a session that is encrypted");
    }],

    ["a switchover moves a TLS session despite a certificate rule for another role", async () => {
      await switchOverAndSettle(cluster);

      assertEquals(await terminatedByRouter.value("select 1"), "1");
    }],

    // Its request was ignored. Otherwise any client could skip the router's checks.
    ["it has also moved a session that requested passthrough before that was allowed", async () => {
      assertEquals(await requestedTooEarly.value("select 1"), "1");
    }],

    ["it has ended the passthrough session", () => passedThrough.ended()],
  ]);

  await runCtl(cluster, "config set --unset ssl_min_protocol_version --unset hba.c --unset router.passthrough_name");
}

/** Runs the steps for TLS in order. They leave the cluster with a new primary, and its TLS settings as they were. */
export async function runTlsSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await runSteps(t, cluster, [[
    "the router terminates direct TLS, with any version of PostgreSQL",
    terminatesDirectTls,
  ]]);
  await runStrictTlsSteps(t, cluster);
}
