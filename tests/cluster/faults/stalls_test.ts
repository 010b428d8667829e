/**
 * Tests processes that hang, by freezing them with SIGSTOP.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { pause, present, sendSignal, systemClock } from "../../../base/mod.ts";
import { AGENT_UNREACHABLE_TEXT } from "../../../server/status/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  reportDowntime,
  testUnderLoad,
  untilFinding,
  untilStatusMessage,
  valueOn,
} from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { readersOf, routedTo } from "../../kits/postgres/router_kit.ts";

const CONNECTIONS_HANG = /not responded to new connections/;

/** Lets a freeze or an outage last for `ms`. */
function stall(ms: number): Promise<void> {
  return pause(systemClock(), ms);
}

/** Kills a child of the postmaster, which crashes the server. */
function killBackend(node: PgNode): Promise<void> {
  return freezeProcessByTitle(node, /: walwriter/).then((pid) => sendSignal(pid, "SIGKILL"));
}

testUnderLoad(
  "R39: sessions survive a stall of 5 s, and a longer stall causes a failover",
  {},
  async ({ cluster, ledger, before }) => {
    using session = await before.primary.connect();

    before.primary.freezePostgres();
    await stall(5000);
    before.primary.thaw();

    await session.query("select 1");
    assertEquals(await cluster.settled(), before);

    const sinceMs = before.primary.freezePostgres();
    await cluster.untilWritable(before.epoch);
    await reportDowntime(ledger, sinceMs, "PostgreSQL frozen");
    assertEquals((await cluster.history())[0]?.reason, "postmaster_hung");
  },
);

const SHORT_TIMEOUT_FLAGS = { "cluster-failover-timeout": "1s" };

for (const [what, size] of [["a single node", 1], ["a paused cluster", 3]] as const) {
  testUnderLoad(
    `R39: the slow primary of ${what} is not stopped`,
    { size, flags: SHORT_TIMEOUT_FLAGS },
    async ({ cluster, before }) => {
      if (size > 1) await runCtl(cluster, "failover pause");
      using session = await before.primary.connect();

      before.primary.freezePostgres();
      await untilFinding(cluster, size > 1 ? /^paused$/ : /^failover_deferred$/);
      await stall(3000);

      before.primary.thaw();
      await session.query("select 1");
      assertEquals(await cluster.settled(), before);
    },
  );

  testUnderLoad(
    `R33: the crashed primary of ${what} restarts in place`,
    { size },
    async ({ cluster, ledger, before }) => {
      await runCtl(cluster, "failover pause");

      const sinceMs = performance.now();
      await killBackend(before.primary);

      assertEquals((await cluster.untilWritable(before.epoch)).primary, before.primary);
      await reportDowntime(ledger, sinceMs, `crash in ${what}`);
      assertEquals((await cluster.history())[0]?.kind, "restart");
      assert((await cluster.view()).paused);
    },
  );
}

testUnderLoad("R33: a primary that is shut down by hand during a pause stays down", {}, async ({ cluster, before }) => {
  await runCtl(cluster, "failover pause");

  sendSignal(present(before.primary.postmaster(), "its postmaster"), "SIGINT");
  await before.primary.stopped();

  await untilFinding(cluster, /^shut_down$/);
  await stall(1500);
  assertEquals(before.primary.postmaster(), null);

  await runCtl(cluster, "failover resume");
  await cluster.untilWritable(before.epoch);
});

Deno.test("R33: commands that a pause blocks are rejected with a hint to resume failover", () =>
  withPgCluster({}, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const [standby] = await bothStandbys(cluster);
    await runCtl(cluster, "failover pause");

    assertMatch((await tryCtl(cluster, `node reinit ${standby.id} --yes`)).err, /pgraft ctl failover resume/);

    // Without pg_notify, the primary cannot restart in place.
    await Deno.remove(`${primary.dataDir}/pg_notify`, { recursive: true });
    primary.killPostmaster();
    await untilFinding(cluster, /^restart$/);
    await untilStatusMessage(cluster, primary, /did not start/);
    assertMatch((await tryCtl(cluster, "failover --yes")).err, /pgraft ctl failover resume/);

    await runCtl(cluster, "failover resume");
    await cluster.untilWritable(epoch);
  }));

testUnderLoad(
  "R8, R39: a single node's PostgreSQL outlives its agent",
  { size: 1 },
  async ({ cluster, ledger, before }) => {
    using session = await before.primary.connect();

    await before.primary.killAgent();
    await stall(12_000);
    await ledger.untilAcknowledged(3);

    before.primary.restart();
    assertEquals(await cluster.settled(), before);
    await session.query("select 1");
  },
);

Deno.test("R7: an idle primary is not deposed while its agent restarts", () =>
  withPgCluster({}, async (cluster) => {
    const before = await cluster.settled();
    await cluster.transferLeadership((await bothStandbys(cluster))[0].agent);

    before.primary.agent.freeze();
    await stall(5000);
    before.primary.agent.thaw();

    assertEquals(await cluster.settled(), before);
  }));

testUnderLoad(
  "R6: with two database nodes, the primary keeps committing when its standby freezes",
  { size: 2, witness: true },
  async ({ cluster, ledger, before }) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    await cluster.transferLeadership(before.primary.agent);

    const sinceMs = standby.freeze();
    await reportDowntime(ledger, sinceMs, "two database nodes, the standby frozen");
    assert((await cluster.view()).sync?.degraded);

    standby.thaw();
    assertEquals(await cluster.settled(), before);
  },
);

/** Freezes only the postmaster, so that open sessions and replication continue. Returns its PID. */
function freezePostmaster(node: PgNode): number {
  const pid = present(node.postmaster(), "its postmaster");
  sendSignal(pid, "SIGSTOP");
  return pid;
}

/** Waits until a node's agent has terminated a postmaster. Fails if the agent is reported unreachable meanwhile. */
async function untilReplaced(cluster: PgCluster, node: PgNode, pid: number): Promise<void> {
  const statusMessages = new Set<string | null | undefined>();
  await until(async () => {
    statusMessages.add((await cluster.view()).members.find(({ id }) => id === node.id)?.status_message);
    return statusMessages.has(AGENT_UNREACHABLE_TEXT) || node.postmaster() !== pid || null;
  }, { what: "the frozen postmaster is gone" });
  assert(!statusMessages.has(AGENT_UNREACHABLE_TEXT), "Its agent stopped reporting");
}

Deno.test("R9: a standby with a frozen postmaster receives no read connections, and is restarted", () =>
  withPgCluster({}, async (cluster) => {
    const before = await cluster.settled();
    const [frozen, other] = await bothStandbys(cluster);

    const pid = freezePostmaster(frozen);
    await untilStatusMessage(cluster, frozen, CONNECTIONS_HANG);

    const response = await frozen.agent.client.fetchUnauthenticated("/replica");
    await response.body?.cancel();
    assertEquals(response.status, 503);
    assertMatch((await tryCtl(cluster, "health")).out, CONNECTIONS_HANG);
    // Two connections, because the router would alternate between the standbys.
    for (const _ of [1, 2]) assertEquals((await routedTo(readersOf(frozen))).port, other.port);

    await untilReplaced(cluster, frozen, pid);
    assertEquals(await cluster.settled(), before);
  }));

Deno.test("R9, R37: a standby with a frozen postmaster reports during a switchover, and is restarted", () =>
  withPgCluster({}, async (cluster) => {
    await cluster.settled();
    const [frozen, other] = await bothStandbys(cluster);

    const pid = freezePostmaster(frozen);
    await Promise.all([runCtl(cluster, `switchover ${other.id} --yes`), untilReplaced(cluster, frozen, pid)]);

    assertEquals((await cluster.settled()).primary, other);
  }));

Deno.test("R37: an agent reports while its reload waits for a frozen postmaster", () =>
  withPgCluster({ flags: SHORT_TIMEOUT_FLAGS }, async (cluster) => {
    await cluster.settled();
    const [frozen] = await bothStandbys(cluster);

    const pid = freezePostmaster(frozen);
    await Promise.all([tryCtl(cluster, "config set work_mem=5MB"), untilReplaced(cluster, frozen, pid)]);

    await cluster.settled();
    assertEquals(await valueOn(frozen, "show work_mem"), "5MB");
  }));
