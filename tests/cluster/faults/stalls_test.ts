/**
 * Tests processes that hang, by freezing them with SIGSTOP. A primary may hang for `failover_timeout`, 10 s by default,
 * before it is replaced.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. A witness is an extra
 * node that only votes in Raft. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a
 * later one, and `settled()` until all standbys stream. A test under load has clients insert rows throughout
 * (`ledger`), and fails if an acknowledged row is lost. `before` is the primary and the epoch at its start.
 * `reportDowntime()` waits for writes to resume, and prints the delay. `runCtl()` runs `pgraft ctl` and expects
 * success, while `tryCtl()` returns any outcome. `untilFinding()` waits until the cluster explains its state with a
 * given code. The steps of a test share its cluster, and run in order until one fails. The rules that comments cite are
 * in docs/internals/rules.md.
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
import { type PgCluster, type PgNode, type PrimaryEpoch, withPgCluster } from "../../kits/postgres/mod.ts";
import { readersOf, routedTo } from "../../kits/postgres/router_kit.ts";
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";

const CONNECTIONS_HANG = /not responded to new connections/;

const SHORT_TIMEOUT_FLAGS = { "cluster-failover-timeout": "1s" };
/** Three times that timeout. */
const BEYOND_SHORT_TIMEOUT_MS = 3000;
/** These lie on either side of the default of 10 s. */
const WITHIN_DEFAULT_TIMEOUT_MS = 5000;
const BEYOND_DEFAULT_TIMEOUT_MS = 12_000;

function sleep(ms: number): Promise<void> {
  return pause(systemClock(), ms);
}

/** Kills a child of the postmaster, which crashes the server. */
async function crashServer(node: PgNode): Promise<void> {
  const pid = await freezeProcessByTitle(node, /: walwriter/);
  sendSignal(pid, "SIGKILL");
}

/** Waits for a healthy cluster, and asserts that it still has the same primary in the same epoch. */
async function assertNoFailover(cluster: PgCluster, before: PrimaryEpoch): Promise<void> {
  assertEquals(await cluster.settled(), before);
}

// Rule R39: a primary that is slow but alive gets `failover_timeout`, because a failover ends every session.
testStepsUnderLoad("a frozen primary", {}, async ({ cluster, ledger, before }, step) => {
  using session = await before.primary.connect();

  await step("keeps its sessions if it resumes within the timeout", async () => {
    before.primary.freezePostgres();
    await sleep(WITHIN_DEFAULT_TIMEOUT_MS);
    before.primary.thaw();

    await session.query("select 1");
    await assertNoFailover(cluster, before);
  });

  await step("is replaced if it does not resume", async () => {
    const frozenAtMs = before.primary.freezePostgres();

    await cluster.untilWritable(before.epoch);
    await reportDowntime(ledger, frozenAtMs, "PostgreSQL frozen");
    const [failover] = await cluster.history();
    assertEquals(failover?.reason, "postmaster_hung");
  });
});

// Rule R39: a slow primary is never stopped if no other node can take over, here and in the next test.
testUnderLoad(
  "the frozen primary of a single node is not stopped",
  { size: 1, flags: SHORT_TIMEOUT_FLAGS },
  async ({ cluster, before }) => {
    using session = await before.primary.connect();

    before.primary.freezePostgres();
    await untilFinding(cluster, /^failover_deferred$/);
    await sleep(BEYOND_SHORT_TIMEOUT_MS);
    before.primary.thaw();

    await session.query("select 1");
    await assertNoFailover(cluster, before);
  },
);

testUnderLoad(
  "a frozen primary is not stopped while failover is paused",
  { flags: SHORT_TIMEOUT_FLAGS },
  async ({ cluster, before }) => {
    await runCtl(cluster, "failover pause");
    using session = await before.primary.connect();

    before.primary.freezePostgres();
    await untilFinding(cluster, /^paused$/);
    await sleep(BEYOND_SHORT_TIMEOUT_MS);
    before.primary.thaw();

    await session.query("select 1");
    await assertNoFailover(cluster, before);
  },
);

for (const size of [1, 3]) {
  // Rule R33: a pause stops automatic failovers, but a primary that crashes still restarts where it is.
  testUnderLoad(
    `the crashed primary of a ${size}-node cluster restarts in place while failover stays paused`,
    { size },
    async ({ cluster, ledger, before }) => {
      await runCtl(cluster, "failover pause");

      const crashedAtMs = performance.now();
      await crashServer(before.primary);

      const { primary } = await cluster.untilWritable(before.epoch);
      assertEquals(primary, before.primary);
      await reportDowntime(ledger, crashedAtMs, `crash in a paused ${size}-node cluster`);
      const [change] = await cluster.history();
      assertEquals(change?.kind, "restart");
      assert((await cluster.view()).paused);
    },
  );
}

// Rule R33: a pause lets an operator work on the primary.
testStepsUnderLoad("a primary that is shut down by hand", {}, async ({ cluster, before }, step) => {
  await step("stays down while failover is paused", async () => {
    await runCtl(cluster, "failover pause");

    sendSignal(present(before.primary.postmaster(), "its postmaster"), "SIGINT");
    await before.primary.stopped();

    await untilFinding(cluster, /^shut_down$/);
    // An agent that wrongly restarts it would do so within this time.
    await sleep(1500);
    assertEquals(before.primary.postmaster(), null);
  });

  await step("is followed by a new epoch once failover resumes", async () => {
    await runCtl(cluster, "failover resume");

    await cluster.untilWritable(before.epoch);
  });
});

// Rule R33: a pause stops automatic decisions.
testSteps("while failover is paused", {}, async (cluster, step) => {
  const { primary, epoch } = await cluster.settled();
  const [standby] = await bothStandbys(cluster);
  await runCtl(cluster, "failover pause");

  await step("reinit is rejected with a hint to resume", async () => {
    const { err } = await tryCtl(cluster, `node reinit ${standby.id} --yes`);

    assertMatch(err, /pgraft ctl failover resume/);
  });

  await step("a failover from a primary that cannot restart is rejected with a hint to resume", async () => {
    // PostgreSQL does not start without this directory.
    await Deno.remove(`${primary.dataDir}/pg_notify`, { recursive: true });
    primary.killPostmaster();
    await untilFinding(cluster, /^restart$/);
    await untilStatusMessage(cluster, primary, /did not start/);

    const { err } = await tryCtl(cluster, "failover --yes");

    assertMatch(err, /pgraft ctl failover resume/);
  });

  await step("following the hint replaces that primary", async () => {
    await runCtl(cluster, "failover resume");

    await cluster.untilWritable(epoch);
  });
});

// Rules R8, R39: a watchdog stops a primary whose agent has died, but not if no other node could take over.
testUnderLoad("a single node's PostgreSQL outlives its agent", { size: 1 }, async (scenario) => {
  const { cluster, ledger, before } = scenario;
  using session = await before.primary.connect();

  await before.primary.killAgent();
  await sleep(BEYOND_DEFAULT_TIMEOUT_MS);

  // A few rows show that PostgreSQL still commits.
  await ledger.untilAcknowledged(3);
  before.primary.restart();
  await assertNoFailover(cluster, before);
  await session.query("select 1");
});

// Rule R7: silence counts as a failure only after `failover_timeout`.
Deno.test("an idle primary is not replaced while its agent briefly hangs", () =>
  withPgCluster({}, async (cluster) => {
    const before = await cluster.settled();
    // The Raft leader decides on failovers, so it must keep running.
    const [standby] = await bothStandbys(cluster);
    await cluster.transferLeadership(standby.agent);

    before.primary.agent.freeze();
    await sleep(WITHIN_DEFAULT_TIMEOUT_MS);
    before.primary.agent.thaw();

    await assertNoFailover(cluster, before);
  }));

// Rule R6: with two database nodes and a witness, commits stop waiting for a standby that has failed.
testUnderLoad(
  "the primary commits alone while its only standby is frozen",
  { size: 2, witness: true },
  async ({ cluster, ledger, before }) => {
    const standby = present((await cluster.standbys())[0], "a standby");
    await cluster.transferLeadership(before.primary.agent);

    const frozenAtMs = standby.freeze();

    await reportDowntime(ledger, frozenAtMs, "two database nodes, the standby frozen");
    const { sync } = await cluster.view();
    // Degraded means that commits wait for no standby.
    assert(sync?.degraded);
    standby.thaw();
    await assertNoFailover(cluster, before);
  },
);

/** Freezes only the postmaster, so that open sessions and replication continue. Returns its PID. */
function freezePostmaster(node: PgNode): number {
  const pid = present(node.postmaster(), "its postmaster");
  sendSignal(pid, "SIGSTOP");
  return pid;
}

/** Waits until a node's agent has terminated a postmaster. Fails if the agent is reported unreachable meanwhile. */
async function untilRestartedWhileReporting(cluster: PgCluster, node: PgNode, pid: number): Promise<void> {
  const statusMessages = new Set<string | null | undefined>();
  await until(async () => {
    statusMessages.add((await cluster.view()).members.find(({ id }) => id === node.id)?.status_message);
    return statusMessages.has(AGENT_UNREACHABLE_TEXT) || node.postmaster() !== pid || null;
  }, { what: "the frozen postmaster is gone" });
  assert(!statusMessages.has(AGENT_UNREACHABLE_TEXT), "Its agent stopped reporting");
}

// Rule R9: open sessions outlive a frozen postmaster, so the agent also checks that new connections work.
testSteps("a standby with a frozen postmaster", {}, async (cluster, step) => {
  const before = await cluster.settled();
  const [frozen, other] = await bothStandbys(cluster);
  const pid = freezePostmaster(frozen);

  await step("reports that connections hang", () => untilStatusMessage(cluster, frozen, CONNECTIONS_HANG));

  await step("fails the load balancer's check", async () => {
    const response = await frozen.agent.client.fetchUnauthenticated("/replica");
    await response.body?.cancel();

    assertEquals(response.status, 503);
  });

  await step("is named by health", async () => {
    const { out } = await tryCtl(cluster, "health");

    assertMatch(out, CONNECTIONS_HANG);
  });

  await step("receives no connections from the read-only port of its own router", async () => {
    // Two connections, because the router would alternate between the standbys.
    const first = await routedTo(readersOf(frozen));
    const second = await routedTo(readersOf(frozen));

    assertEquals(first.port, other.port);
    assertEquals(second.port, other.port);
  });

  await step("is restarted, without a failover", async () => {
    await untilRestartedWhileReporting(cluster, frozen, pid);

    await assertNoFailover(cluster, before);
  });
});

// Rules R9, R37: an agent notices a frozen postmaster, and keeps sending its reports while it waits for PostgreSQL.
Deno.test("an agent whose postmaster is frozen keeps reporting during a switchover", () =>
  withPgCluster({}, async (cluster) => {
    await cluster.settled();
    const [frozen, other] = await bothStandbys(cluster);
    const pid = freezePostmaster(frozen);

    await Promise.all([
      runCtl(cluster, `switchover ${other.id} --yes`),
      untilRestartedWhileReporting(cluster, frozen, pid),
    ]);

    const { primary } = await cluster.settled();
    assertEquals(primary, other);
  }));

// Rule R37: an agent keeps sending its reports while it waits for PostgreSQL.
Deno.test("an agent whose postmaster is frozen keeps reporting during a reload", () =>
  withPgCluster({ flags: SHORT_TIMEOUT_FLAGS }, async (cluster) => {
    await cluster.settled();
    const [frozen] = await bothStandbys(cluster);
    const pid = freezePostmaster(frozen);

    await Promise.all([tryCtl(cluster, "config set work_mem=5MB"), untilRestartedWhileReporting(cluster, frozen, pid)]);

    await cluster.settled();
    assertEquals(await valueOn(frozen, "show work_mem"), "5MB");
  }));
