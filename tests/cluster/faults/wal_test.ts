/**
 * Tests that a node which has fallen behind gets its WAL from a replication slot or from the backups' WAL archive. A
 * clone, which copies the whole data directory, is only the last resort (rule R41 in docs/internals/rules.md).
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. An epoch is the term of
 * one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 * A test under load has clients insert rows throughout, and fails if an acknowledged row is lost. `writeWal()` takes
 * megabytes, and ends with checkpoints that remove the WAL that nothing keeps.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { removeIfExists } from "../../../base/mod.ts";
import { slotName } from "../../../pg/cluster/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { createTestRepository, finishSegments, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  LONG_STATEMENT_MS,
  testUnderLoad,
  valueOn,
  walEndOf,
  writeWal,
} from "../../kits/postgres/fault_test_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

const WAL_FETCHED = /code=archive_fetch_started/;

/** Only slots keep WAL. */
const SLOTS_ONLY = { wal_keep_size: "0", max_wal_size: "128MB" };

/** The limit for catching up on much WAL. */
const SETTLE_MS = 600_000;
const THREE_GB_IN_MB = 3 * 1024;
const MB = 1024 * 1024;

/** Returns what a node's agent has logged since its last start. */
function logOf({ agent }: PgNode): string {
  return agent.process().output();
}

/** Counts the clones that a node's agent has begun since its last start. */
function countClones(node: PgNode): number {
  return logOf(node).split(AGENT.cloning).length - 1;
}

/** Kills the primary with a commit that no standby has, so that it needs a rewind. Returns its successor. */
async function failOverWithDivergence(scenario: FaultUnderLoad): Promise<PgNode> {
  const unreplicatedCommits = 1;
  await killWithUnreplicatedWal(scenario, unreplicatedCommits);
  const { primary } = await scenario.cluster.untilWritable(scenario.before.epoch);
  return primary;
}

/** Runs a function under load, on a cluster that archives its WAL. */
async function withArchive(run: (scenario: FaultUnderLoad) => Promise<void>): Promise<void> {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: repository.flags, parameters: SLOTS_ONLY }, async (cluster) => {
    await untilRestorable(cluster);
    await underLoad(cluster, run, "light");
  });
}

/** Waits until the archive has all WAL so far, and has the primary give up what it keeps for an absent node. */
async function moveWalToArchive(cluster: PgCluster, absent: PgNode): Promise<void> {
  await untilRestorable(cluster);
  const { primary } = await cluster.untilWritable();
  await valueOn(primary, "checkpoint");
  await valueOn(primary, `select pg_drop_replication_slot('${slotName(absent.id)}')`);
  // Four more segments of 16 MB, whose checkpoints remove the older ones.
  await writeWal(primary, 64);
}

testUnderLoad("an old primary that returns after 3 GB of WAL is rewound, not cloned", {}, async (scenario) => {
  const { cluster, before: { primary: oldPrimary } } = scenario;
  const newPrimary = await failOverWithDivergence(scenario);
  await writeWal(newPrimary, THREE_GB_IN_MB);

  oldPrimary.restart();
  await cluster.settled(SETTLE_MS);

  assertMatch(logOf(oldPrimary), AGENT.rewound);
  assertEquals(countClones(oldPrimary), 0);
});

Deno.test("an old primary fetches 3 GB of WAL from the archive when no slot has kept it", () =>
  withArchive(async (scenario) => {
    const { cluster, before: { primary: oldPrimary } } = scenario;
    const newPrimary = await failOverWithDivergence(scenario);
    await writeWal(newPrimary, THREE_GB_IN_MB);
    await moveWalToArchive(cluster, oldPrimary);

    oldPrimary.restart();
    await cluster.settled(SETTLE_MS);

    assertMatch(logOf(oldPrimary), /code=rewind_completed[^]*code=archive_fetch_started/);
    assertEquals(countClones(oldPrimary), 0);
  }));

/** Switches over as soon as the target has caught up. Uses the target's API, because other nodes may be down. */
async function switchOverTo(cluster: PgCluster, { id }: PgNode): Promise<void> {
  const command = `switchover ${id} --yes --api ${ctlSocketOf(cluster, id)}`;
  await until(async () => (await tryCtl(cluster, `${command} --dry-run`)).code === 0 || null, {
    what: "the target has caught up",
  });
  await runCtl(cluster, command);
}

Deno.test("a standby that has missed a switchover and much WAL catches up from the archive", () =>
  withArchive(async ({ cluster, before: { primary: oldPrimary } }) => {
    const [absent, newPrimary] = await bothStandbys(cluster);
    await absent.kill();
    // The amounts are arbitrary. The standby misses WAL of both timelines.
    await writeWal(oldPrimary, 64);
    await switchOverTo(cluster, newPrimary);
    await writeWal(newPrimary, 256);
    await moveWalToArchive(cluster, absent);

    absent.restart();
    await cluster.settled(SETTLE_MS);

    assertMatch(logOf(absent), WAL_FETCHED);
    assertEquals(countClones(absent), 0);
  }));

Deno.test("a second site catches up from the archive after a long outage", async () => {
  await using repository = await createTestRepository();
  const westIds = [3, 4];
  const flagsOf = (id: number): Record<string, string> => westIds.includes(id) ? { "node-site": "west" } : {};
  await withPgCluster({ size: 4, flagsOf, flags: repository.flags, parameters: SLOTS_ONLY }, async (cluster) => {
    const { primary } = await cluster.settled();
    await untilRestorable(cluster);
    const west = westIds.map(cluster.node);
    for (const node of west) await node.kill();
    await writeWal(primary, 256);
    for (const node of west) await moveWalToArchive(cluster, node);

    for (const node of west) node.restart();
    await cluster.settled(SETTLE_MS);

    assertMatch(cluster.output(), WAL_FETCHED);
    for (const node of west) assertEquals(countClones(node), 0);
  });
});

Deno.test("a rewind takes the WAL before the fork from the archive", () =>
  withArchive(async ({ cluster, before: { primary: oldPrimary, epoch } }) => {
    const standbys = await cluster.standbys();
    // pg_rewind reads back to the last checkpoint that both servers share. This one ends up three segments back.
    await oldPrimary.query("checkpoint");
    await finishSegments(cluster, 3);
    await untilRestorable(cluster);
    const checkpointSegment = await valueOn(oldPrimary, "select redo_wal_file from pg_control_checkpoint()");
    // The old primary diverges by a checkpoint of its own, and loses that segment.
    await Promise.all(standbys.map((node) => node.kill()));
    await oldPrimary.queryLocally("checkpoint");
    await oldPrimary.kill();
    await removeIfExists(join(oldPrimary.dataDir, "pg_wal", checkpointSegment));
    for (const node of standbys) node.restart();
    await cluster.untilWritable(epoch);

    oldPrimary.restart();
    await cluster.settled(SETTLE_MS);

    assertMatch(logOf(oldPrimary), AGENT.rewound);
    assertEquals(countClones(oldPrimary), 0);
  }));

testUnderLoad(
  "an old primary is cloned if the WAL that it needs is no longer available",
  { parameters: { ...SLOTS_ONLY, max_slot_wal_keep_size: "32MB" } },
  async (scenario) => {
    const { cluster, before: { primary: oldPrimary } } = scenario;
    const newPrimary = await failOverWithDivergence(scenario);
    // This is far more than the 32 MB that a slot may keep, and there is no archive.
    await writeWal(newPrimary, 256);

    oldPrimary.restart();
    await cluster.settled(SETTLE_MS);

    assertEquals(countClones(oldPrimary), 1);
  },
);

testUnderLoad(
  "one clone suffices although ten times max_wal_size is written before the standby streams",
  { parameters: { max_wal_size: "128MB" } },
  async ({ cluster, before: { primary } }) => {
    const [standby] = await bothStandbys(cluster);
    await standby.kill();
    await Deno.remove(standby.dataDir, { recursive: true });
    standby.restart();

    // The startup process appears when the clone is complete.
    await freezeProcessByTitle(standby, /: startup/);
    // Ten times the 128 MB of max_wal_size.
    await writeWal(primary, 1280);
    standby.thaw();

    await cluster.settled(SETTLE_MS);
    assertEquals(countClones(standby), 1);
  },
);

/** Writes 1,800 MB of WAL without waiting for a standby. */
const BULK_LOAD = `set synchronous_commit = local;
  select count(pg_logical_emit_message(true, 'test', repeat('x', 1 << 20))) from generate_series(1, 1800)`;

testUnderLoad(
  "slow standbys are not cloned after a bulk load",
  // The long timeout prevents a failover while no standby receives WAL.
  { parameters: { max_wal_size: "128MB" }, flags: { "cluster-failover-timeout": "2min" } },
  async ({ cluster, before }) => {
    const standbys = await cluster.standbys();
    const clonesBefore = standbys.map(countClones);
    for (const standby of standbys) await freezeProcessByTitle(standby, /: walreceiver/);

    await before.primary.queryLocally(BULK_LOAD, LONG_STATEMENT_MS);
    await before.primary.queryLocally("checkpoint", LONG_STATEMENT_MS);
    for (const standby of standbys) standby.thaw();

    assertEquals(await cluster.settled(SETTLE_MS), before);
    assertEquals(standbys.map(countClones), clonesBefore);
  },
);

/** Returns the position from which a node's slots keep WAL, after a checkpoint. */
async function oldestKeptPosition(node: PgNode): Promise<number> {
  return Number(await valueOn(node, "checkpoint; select min(restart_lsn) - '0/0' from pg_replication_slots"));
}

// A standby has slots for the other nodes too, in case it is promoted.
testUnderLoad(
  "the slots on standbys release the WAL that every node has",
  { parameters: { wal_keep_size: "0" } },
  async ({ cluster, before: { primary } }) => {
    const start = await walEndOf(primary);

    await writeWal(primary, 64);

    for (const standby of await cluster.standbys()) {
      await until(async () => {
        const releasedBytes = await oldestKeptPosition(standby) - start;
        // Nearly all of the 64 MB.
        return releasedBytes > 60 * MB || null;
      }, { what: "its slots have moved" });
    }
  },
);
