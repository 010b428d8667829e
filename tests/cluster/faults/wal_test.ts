/**
 * Tests that a node which has fallen behind gets its WAL from a replication slot or the archive, and is cloned only as
 * a last resort.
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

const SMALL_SLOT_LIMIT = { ...SLOTS_ONLY, max_slot_wal_keep_size: "32MB" };

const SETTLE_MS = 600_000;
const THREE_GB_IN_MB = 3 * 1024;

function countClones({ agent }: PgNode): number {
  return agent.process().output().split(AGENT.cloning).length - 1;
}

/** Kills the primary with an unreplicated commit, and restarts it after its successor has written much WAL. */
async function rejoinOldPrimaryLate(
  scenario: FaultUnderLoad,
  megabytes: number,
  beforeRestart?: () => Promise<unknown>,
): Promise<void> {
  const { cluster, before: { primary: oldPrimary, epoch } } = scenario;
  await killWithUnreplicatedWal(scenario, 1);
  await writeWal((await cluster.untilWritable(epoch)).primary, megabytes);
  await beforeRestart?.();
  oldPrimary.restart();
  await cluster.settled(SETTLE_MS);
}

async function withArchive(run: (scenario: FaultUnderLoad) => Promise<void>): Promise<void> {
  await using target = await createTestRepository();
  await withPgCluster({ flags: target.flags, parameters: SLOTS_ONLY }, async (cluster) => {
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
  await writeWal(primary, 64);
}

testUnderLoad("R41: an old primary that returns after 3 GB of WAL is rewound, not cloned", {}, async (scenario) => {
  await rejoinOldPrimaryLate(scenario, THREE_GB_IN_MB);

  assertMatch(scenario.before.primary.agent.process().output(), AGENT.rewound);
  assertEquals(countClones(scenario.before.primary), 0);
});

Deno.test("R41: an old primary fetches 3 GB of WAL from the archive when no slot has kept it", () =>
  withArchive(async (scenario) => {
    await rejoinOldPrimaryLate(
      scenario,
      THREE_GB_IN_MB,
      () => moveWalToArchive(scenario.cluster, scenario.before.primary),
    );

    assertMatch(
      scenario.before.primary.agent.process().output(),
      /code=rewind_completed[^]*code=archive_fetch_started/,
    );
    assertEquals(countClones(scenario.before.primary), 0);
  }));

Deno.test("R41: a standby that has missed a failover and much WAL catches up from the archive", () =>
  withArchive(async ({ cluster, before: { primary } }) => {
    const [absent, next] = await bothStandbys(cluster);

    await absent.kill();
    await writeWal(primary, 64);

    const line = `switchover ${next.id} --yes --api ${ctlSocketOf(cluster, next.id)}`;
    await until(async () => (await tryCtl(cluster, `${line} --dry-run`)).code === 0 || null, {
      what: "the target has caught up",
    });
    await runCtl(cluster, line);
    await writeWal(next, 256);
    await moveWalToArchive(cluster, absent);

    absent.restart();
    await cluster.settled(SETTLE_MS);
    assertMatch(absent.agent.process().output(), WAL_FETCHED);
    assertEquals(countClones(absent), 0);
  }));

Deno.test("R41: a second site catches up from the archive after a long outage", async () => {
  await using target = await createTestRepository();
  const flagsOf = (id: number): Record<string, string> => id > 2 ? { "node-site": "west" } : {};
  await withPgCluster({ size: 4, flagsOf, flags: target.flags, parameters: SLOTS_ONLY }, async (cluster) => {
    const { primary } = await cluster.settled();
    await untilRestorable(cluster);
    const west = [cluster.node(3), cluster.node(4)];

    for (const node of west) await node.kill();
    await writeWal(primary, 256);
    for (const node of west) await moveWalToArchive(cluster, node);

    for (const node of west) node.restart();
    await cluster.settled(SETTLE_MS);
    assertMatch(cluster.output(), WAL_FETCHED);
    assertEquals(west.map(countClones), [0, 0]);
  });
});

Deno.test("R41: a rewind takes the WAL before the fork from the archive", () =>
  withArchive(async ({ cluster, before: { primary: oldPrimary, epoch } }) => {
    const standbys = await cluster.standbys();
    await oldPrimary.query("checkpoint");
    await finishSegments(cluster, 3);
    await untilRestorable(cluster);
    const first = await valueOn(oldPrimary, "select redo_wal_file from pg_control_checkpoint()");

    // The old primary diverges, and loses the segment with the last checkpoint that it shares with the standbys.
    await Promise.all(standbys.map((node) => node.kill()));
    await oldPrimary.queryLocally("checkpoint");
    await oldPrimary.kill();
    await removeIfExists(join(oldPrimary.dataDir, "pg_wal", first));

    for (const node of standbys) node.restart();
    await cluster.untilWritable(epoch);
    oldPrimary.restart();
    await cluster.settled(SETTLE_MS);

    assertMatch(oldPrimary.agent.process().output(), AGENT.rewound);
    assertEquals(countClones(oldPrimary), 0);
  }));

testUnderLoad("R41: an old primary is cloned if the WAL that it needs is no longer available", {
  parameters: SMALL_SLOT_LIMIT,
}, async (scenario) => {
  await rejoinOldPrimaryLate(scenario, 256);

  assertEquals(countClones(scenario.before.primary), 1);
});

testUnderLoad("R41: one clone suffices, however much WAL is written before the standby streams", {
  parameters: { max_wal_size: "128MB" },
}, async ({ cluster, before: { primary } }) => {
  const [standby] = await bothStandbys(cluster);

  await standby.kill();
  await Deno.remove(standby.dataDir, { recursive: true });
  standby.restart();

  await freezeProcessByTitle(standby, /: startup/);
  await writeWal(primary, 1280);
  standby.thaw();

  await cluster.settled(SETTLE_MS);
  assertEquals(countClones(standby), 1);
});

testUnderLoad("R41: a slow standby is not cloned after a bulk load", {
  parameters: { max_wal_size: "128MB" },
  flags: { "cluster-failover-timeout": "2min" },
}, async ({ cluster, before }) => {
  const standbys = await cluster.standbys();
  const clones = standbys.map(countClones);
  for (const standby of standbys) await freezeProcessByTitle(standby, /: walreceiver/);

  // Writes 1,800 MB of WAL that neither standby receives.
  await valueOn(
    before.primary,
    "set synchronous_commit = local; select count(pg_logical_emit_message(true, 'test', repeat('x', 1 << 20))) from generate_series(1, 1800)",
  );
  await valueOn(before.primary, "checkpoint");

  for (const standby of standbys) standby.thaw();
  assertEquals(await cluster.settled(SETTLE_MS), before);
  assertEquals(standbys.map(countClones), clones);
});

testUnderLoad(
  "R41: standbys release the WAL that every member has",
  { parameters: { wal_keep_size: "0" } },
  async ({ cluster, before }) => {
    const lsn = await walEndOf(before.primary);
    await writeWal(before.primary, 64);

    for (const standby of await cluster.standbys()) {
      // Of the 64 MB written, the slots must release at least 60.
      const oldest = "checkpoint; select min(restart_lsn) - '0/0' from pg_replication_slots";
      await until(async () => Number(await valueOn(standby, oldest)) > lsn + (60 << 20) || null, {
        what: "its slots have moved",
      });
    }
  },
);
