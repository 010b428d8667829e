/**
 * Tests readers: queries on standbys that block WAL replay through a recovery conflict (rule R40 in
 * docs/internals/rules.md: a reader is terminated only if commits would otherwise wait). A standby whose replay is
 * blocked cannot reconnect after its stream breaks.
 *
 * Each cluster has three nodes. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a
 * later one, and `settled()` until all standbys stream. A test under load has clients insert rows throughout
 * (`ledger`), and fails if an acknowledged row is lost. `before` is the primary and the epoch at its start.
 * `reportDowntime()` waits for writes to resume, and prints the delay. The steps of a test share its cluster, and run
 * in order until one fails.
 *
 * @module
 */
import { assertEquals, assertNotMatch } from "@std/assert";
import { roleName } from "../../../pg/cluster/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { bothStandbys, reportDowntime, untilStatusMessage, valueOn } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgNode } from "../../kits/postgres/mod.ts";
import type { FaultUnderLoad } from "../../kits/postgres/scenario_kit.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";

/** PostgreSQL itself never cancels a reader. */
const UNLIMITED_STANDBY_DELAY = { parameters: { max_standby_streaming_delay: "-1", max_standby_archive_delay: "-1" } };

interface Conflict {
  readonly name: string;
  /** What the reader runs on the standby. */
  readonly read: string;
  /** The statements on the primary whose replay must wait for the reader. */
  readonly writes: readonly string[];
}

const LOCK_CONFLICT: Conflict = {
  name: "a lock",
  read: "begin; select from report",
  writes: ["begin; lock table report; insert into report values (0); commit"],
};

const SNAPSHOT_CONFLICT: Conflict = {
  name: "a snapshot",
  read: "begin isolation level repeatable read; select 1",
  writes: ["delete from report", "vacuum (truncate false) report"],
};

/** Opens a reader on each standby, and waits until it blocks replay. Disposal closes the readers. */
async function blockReplay(
  primary: PgNode,
  standbys: readonly PgNode[],
  { read, writes }: Conflict,
): Promise<DisposableStack> {
  await primary.query("drop table if exists report; create table report as select generate_series(1, 1000) as n");
  const sessions = new DisposableStack();

  for (const standby of standbys) {
    await until(async () => await valueOn(standby, "select count(*) from report") === "1000" || null, {
      what: "the standby has the table",
    });
    await sessions.use(await standby.connect()).query(read);
  }

  for (const sql of writes) await primary.query(sql);
  for (const standby of standbys) {
    const waits =
      "select wait_event ~ 'relation|RecoveryConflict' from pg_stat_activity where backend_type = 'startup'";
    await until(async () => await valueOn(standby, waits) === "t" || null, { what: "its replay is blocked" });
  }
  return sessions;
}

async function failOverWithBlockedStandbys(
  { cluster, ledger }: FaultUnderLoad,
  conflict: Conflict,
  blocked: "one standby" | "both standbys",
): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const [first, second] = await bothStandbys(cluster);
  using _readers = await blockReplay(primary, blocked === "one standby" ? [second] : [first, second], conflict);

  const killedAtMs = await primary.kill();

  const after = await cluster.untilWritable(epoch);
  // A second attempt at the failover would have used up another epoch.
  assertEquals(after.epoch, epoch + 1);
  await reportDowntime(ledger, killedAtMs, `failover, ${blocked} blocked by ${conflict.name}`);
  primary.restart();
}

testStepsUnderLoad("a failover succeeds at the first attempt", UNLIMITED_STANDBY_DELAY, async (scenario, step) => {
  for (const conflict of [LOCK_CONFLICT, SNAPSHOT_CONFLICT]) {
    for (const blocked of ["one standby", "both standbys"] as const) {
      await step(
        `while ${conflict.name} blocks ${blocked}`,
        () => failOverWithBlockedStandbys(scenario, conflict, blocked),
      );
    }
  }
});

function countReaders(standby: PgNode): Promise<string> {
  return valueOn(standby, "select count(*) from pg_stat_activity where state = 'idle in transaction'");
}

testStepsUnderLoad("with a blocking reader on each standby", UNLIMITED_STANDBY_DELAY, async (scenario, step) => {
  const { cluster, ledger, before: { primary, epoch } } = scenario;
  const [first, second] = await bothStandbys(cluster);
  using idleSession = await first.connect();
  using _readers = await blockReplay(primary, [first, second], LOCK_CONFLICT);

  await step("the readers stay when one stream breaks, because the other standby confirms commits", async () => {
    await primary.query(
      `select pg_terminate_backend(pid) from pg_stat_replication where usename = '${roleName(first.id)}'`,
    );

    await untilStatusMessage(cluster, first, /Queries on this standby are blocking WAL replay/);
    // The count is arbitrary. Each standby must still have its one reader afterwards.
    await ledger.untilAcknowledged(20);
    assertEquals(await countReaders(first), "1");
    assertEquals(await countReaders(second), "1");
  });

  await step("commits resume when both streams break, which takes terminating a reader", async () => {
    const brokenAtMs = performance.now();
    await primary.query("select pg_terminate_backend(pid) from pg_stat_replication");

    // This fails unless commits are acknowledged again.
    await reportDowntime(ledger, brokenAtMs, "both streams broken, both replays blocked");
  });

  await step("an idle session is not terminated", () => idleSession.query("select 1"));

  await step("there is no failover", async () => assertEquals((await cluster.untilWritable()).epoch, epoch));
});

async function readReplicationSettings(node: PgNode): Promise<Record<string, string>> {
  return {
    feedback: await valueOn(node, "show hot_standby_feedback"),
    receiverTimeout: await valueOn(node, "show wal_receiver_timeout"),
    senderTimeout: await valueOn(node, "show wal_sender_timeout"),
  };
}

testSteps("hot_standby_feedback and the WAL timeouts", {}, async (cluster, step) => {
  const [standby] = await bothStandbys(cluster);

  await step("have PostgreSQL's defaults", async () => {
    const settings = await readReplicationSettings(standby);

    assertEquals(settings, { feedback: "off", receiverTimeout: "1min", senderTimeout: "1min" });
  });

  await step("can be set by users, without pgraft overriding them", async () => {
    await runCtl(cluster, "config set hot_standby_feedback=true wal_receiver_timeout=2min wal_sender_timeout=3min");

    await until(async () => {
      const settings = await readReplicationSettings(standby);
      assertEquals(settings, { feedback: "on", receiverTimeout: "2min", senderTimeout: "3min" });
    }, { what: "the settings are applied" });
    await cluster.settled();
    const agentLogs = cluster.cluster.output();
    assertNotMatch(agentLogs, SETTINGS.overridden);
  });
});
