/**
 * Tests promotions under adverse conditions.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. An epoch is the term of
 * one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 * Each attempt at a failover uses up one epoch. Every test has clients insert rows throughout, and fails if an
 * acknowledged row is lost. `before` is the primary and the epoch at its start. The steps of a test share its cluster,
 * and run in order until one fails. The rules that comments cite are in docs/internals/rules.md.
 *
 * @module
 */
import { assertEquals, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { historyFileName } from "../../../pg/instance/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys, testUnderLoad } from "../../kits/postgres/fault_test_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { testStepsUnderLoad } from "../ordered_steps.ts";

/** The timelines of consecutive epochs are this far apart. */
const TIMELINES_PER_EPOCH = 4;
/** Makes a promotion create a ".ready" file for the archiver, right after its timeline history file. */
const ARCHIVING = { archive_mode: "on", archive_command: "true" };

/** Puts a FIFO in place of that file, which blocks a node's next promotion. Returns a function that releases it. */
async function blockNextPromotion(cluster: PgCluster, { dataDir }: PgNode): Promise<() => Promise<unknown>> {
  const { timeline } = present((await cluster.view()).primary, "a primary");
  const fifo = join(dataDir, "pg_wal/archive_status", `${historyFileName(timeline + TIMELINES_PER_EPOCH)}.ready`);
  await runTool(["mkfifo", "-m", "666", fifo]);
  return () => Deno.readFile(fifo);
}

// Rule R19: the agent recognizes a promotion as its own, however long it lasts.
testUnderLoad(
  "a promotion that outlasts its timeout is not aborted",
  { size: 1, parameters: ARCHIVING },
  async ({ cluster, before: { primary, epoch } }) => {
    const releasePromotion = await blockNextPromotion(cluster, primary);
    // A single node recovers from a crash by promoting itself.
    primary.killPostmaster();
    await untilLogged(primary, /was not promoted within/);

    await releasePromotion();

    const after = await cluster.untilWritable(epoch);
    assertEquals(after.epoch, epoch + 1);
  },
);

const UNUSUAL_OUTPUT_FORMATS = [
  "datestyle = 'German'",
  "intervalstyle = 'iso_8601'",
  "timezone = 'Asia/Kathmandu'",
  "bytea_output = 'escape'",
  "extra_float_digits = -15",
  "client_encoding = 'LATIN1'",
];

testUnderLoad("a failover succeeds whatever output formats are set for the superuser", {}, async (scenario) => {
  const { cluster, before: { primary, epoch } } = scenario;
  for (const setting of UNUSUAL_OUTPUT_FORMATS) await primary.query(`alter role postgres set ${setting}`);
  // The settings take effect in the agents' new sessions.
  for (const standby of await bothStandbys(cluster)) {
    await standby.killAgent();
    standby.restart();
  }
  await cluster.settled();

  await primary.kill();

  const after = await cluster.untilWritable(epoch);
  assertEquals(after.epoch, epoch + 1);
  primary.restart();
});

async function connectUntilRejected(node: PgNode, sessions: DisposableStack): Promise<void> {
  try {
    while (true) sessions.use(await node.connect());
  } catch {
    // No connection slot is left.
  }
}

/** Takes every connection slot as a superuser, including the reserved ones and those that the agent had. */
async function takeAllConnectionSlots(node: PgNode, sessions: DisposableStack): Promise<void> {
  const session = sessions.use(await node.connect());
  await connectUntilRejected(node, sessions);
  // The agent connects over the Unix socket, for which client_port is -1.
  await session.query("select pg_terminate_backend(pid) from pg_stat_activity where client_port = -1");
  await connectUntilRejected(node, sessions);
}

// Rule R37: a failover works by files and signals, and needs no SQL session.
testStepsUnderLoad("standbys with no free connection slot", {}, async ({ cluster, before }, step) => {
  using sessions = new DisposableStack();
  for (const standby of await bothStandbys(cluster)) await takeAllConnectionSlots(standby, sessions);

  await step("can still replace a dead primary", async () => {
    await before.primary.kill();

    const { primary } = await cluster.untilWritable(before.epoch);
    assertNotEquals(primary.id, before.primary.id);
  });

  await step("accept connections again afterwards", async () => {
    sessions.dispose();
    before.primary.restart();
    await cluster.settled();

    for (const standby of await cluster.standbys()) await standby.query("select");
  });
});

async function untilChosenTwice(cluster: PgCluster, { id }: PgNode): Promise<void> {
  await until(async () => {
    const attempts = (await cluster.history()).filter(({ to }) => to === id);
    return attempts.length >= 2 || null;
  }, { what: "the only standby with all commits has won twice" });
}

// Rule R49: a node that fails to become the primary is replaced while another may do better.
testUnderLoad(
  "a standby whose promotion keeps failing is passed over once the old primary returns",
  {},
  async ({ cluster, before: { primary: oldPrimary, epoch } }) => {
    const [broken, behind] = await bothStandbys(cluster);
    await behind.kill();
    // Only `broken` gets this commit, so it is the only candidate while the old primary is down.
    await oldPrimary.query("create table only_on_one_standby ()");
    // A promotion fails if it cannot write to pg_wal.
    const walDirectory = join(broken.dataDir, "pg_wal");
    await Deno.chmod(walDirectory, 0o500);
    await oldPrimary.kill();
    behind.restart();
    await untilChosenTwice(cluster, broken);

    oldPrimary.restart();

    const { primary } = await cluster.untilWritable(epoch);
    assertNotEquals(primary.id, broken.id);
    await Deno.chmod(walDirectory, 0o700);
  },
);
