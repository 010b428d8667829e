import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { bytesOfRawText, CANCEL_REQUEST, encodeRawMessage, rawInteger } from "../../../pg/protocol/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS, switchOverAndSettle, type TestSession } from "../../kits/postgres/session_kit.ts";
import { type StandaloneRouter, startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

const SLEEPERS = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";

async function startDrain(router: StandaloneRouter): Promise<void> {
  router.terminate();
  await until(async () => await router.isReady() ? null : true, { what: "it is not ready" });
}

/** Sends the session's cancel request to another port, while its statement runs on the primary. */
async function assertCancelArrives(cluster: PgCluster, session: TestSession, port: number): Promise<void> {
  const { primary } = await cluster.settled();
  const outcome = session.value("select pg_sleep(60)").catch(String);
  await until(async () => (await primary.query(SLEEPERS)).rows[0]?.[0] === "1" || null, { what: "it runs" });
  using connection = await Deno.connect({ hostname: "127.0.0.1", port });
  const { processID, secretKey } = session.client;
  await connection.write(
    bytesOfRawText(encodeRawMessage("", [CANCEL_REQUEST, processID, secretKey].map((one) => rawInteger(one)).join(""))),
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
  assertMatch(await idle.ended(), /this router is stopping/);
  assertEquals(await busy.value("select 1"), "1");
  await busy.value("commit");
  assertMatch(await busy.ended(), /this router is stopping/);
  router.terminate();
  assertEquals(await router.exitCode, 0);
}

testOnCluster("a router that runs alone", { flags: { "postgresql-on-stop": "stop" } }, [
  ["drains through a switchover, and gets the cancels that arrive at another", drainsUntilEmpty],
  ["ends sessions between transactions near its deadline", endsBetweenTransactions],
]);
