import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { removeIfExists } from "../../../base/mod.ts";
import { slotName } from "../../../pg/cluster/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import { finishSegments, makeTestTarget, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import {
  bothStandbys,
  freezeTitled,
  testUnderLoad,
  valueOn,
  walEndOf,
  writeWal,
} from "../../kits/postgres/hardship_kit.ts";
import { ctlSocketOf, runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { type FaultUnderLoad, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

const WAL_FETCHED = /code=archive_fetch_started/;

/** Only slots keep WAL. */
const LITTLE_WAL = { wal_keep_size: "0", max_wal_size: "128MB" };

const LITTLE_ROOM = { ...LITTLE_WAL, max_slot_wal_keep_size: "32MB" };

const SETTLE_MS = 600_000;

function countClones({ agent }: PgNode): number {
  return agent.process().output().split(AGENT.cloning).length - 1;
}

/** Kills the primary with a commit of its own, and brings it back after the next one has written much WAL. */
async function returnLate(scenario: FaultUnderLoad, megabytes: number, before?: () => Promise<unknown>): Promise<void> {
  const { cluster, before: { primary: old, epoch } } = scenario;
  await killWithUnreplicatedWal(scenario, 1);
  await writeWal((await cluster.opened(epoch)).primary, megabytes);
  await before?.();
  old.restart();
  await cluster.settled(SETTLE_MS);
}

async function withArchive(run: (scenario: FaultUnderLoad) => Promise<void>): Promise<void> {
  await using target = await makeTestTarget();
  await withPgCluster({ flags: target.flags, parameters: LITTLE_WAL }, async (cluster) => {
    await untilRestorable(cluster);
    await underLoad(cluster, run, "light");
  });
}

/** Waits until the archive has all WAL so far, and has the primary give up what it keeps for an absent node. */
async function moveWalToArchive(cluster: PgCluster, absent: PgNode): Promise<void> {
  await untilRestorable(cluster);
  const { primary } = await cluster.opened();
  await valueOn(primary, "checkpoint");
  await valueOn(primary, `select pg_drop_replication_slot('${slotName(absent.id)}')`);
  await writeWal(primary, 64);
}

testUnderLoad("R41: an old primary that returns after 3 GB of WAL is rewound, not cloned", {}, async (scenario) => {
  await returnLate(scenario, 3072);
  assertMatch(scenario.before.primary.agent.process().output(), AGENT.rewound);
  assertEquals(countClones(scenario.before.primary), 0);
});

Deno.test("R41: without room on disk, the old primary gets those 3 GB from the archive", () =>
  withArchive(async (scenario) => {
    await returnLate(scenario, 3072, () => moveWalToArchive(scenario.cluster, scenario.before.primary));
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

Deno.test("R41: a second site that was away for long catches up from the archive", async () => {
  await using target = await makeTestTarget();
  const flagsOf = (id: number): Record<string, string> => id > 2 ? { "node-site": "west" } : {};
  await withPgCluster({ size: 4, flagsOf, flags: target.flags, parameters: LITTLE_WAL }, async (cluster) => {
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
  withArchive(async ({ cluster, before: { primary: old, epoch } }) => {
    const standbys = await cluster.standbys();
    await old.query("checkpoint");
    await finishSegments(cluster, 3);
    await untilRestorable(cluster);
    const first = await valueOn(old, "select redo_wal_file from pg_control_checkpoint()");
    await Promise.all(standbys.map((node) => node.kill()));
    await old.queryLocally("checkpoint");
    await old.kill();
    await removeIfExists(join(old.dataDir, "pg_wal", first));
    for (const node of standbys) node.restart();
    await cluster.opened(epoch);
    old.restart();
    await cluster.settled(SETTLE_MS);
    assertMatch(old.agent.process().output(), AGENT.rewound);
    assertEquals(countClones(old), 0);
  }));

testUnderLoad("R41: an old primary whose WAL is nowhere is cloned", { parameters: LITTLE_ROOM }, async (scenario) => {
  await returnLate(scenario, 256);
  assertEquals(countClones(scenario.before.primary), 1);
});

testUnderLoad("R41: the first clone holds, however much WAL is written before it streams", {
  parameters: { max_wal_size: "128MB" },
}, async ({ cluster, before: { primary } }) => {
  const [standby] = await bothStandbys(cluster);
  await standby.kill();
  await Deno.remove(standby.dataDir, { recursive: true });
  standby.restart();
  await freezeTitled(standby, /: startup/);
  await writeWal(primary, 1280);
  standby.thaw();
  await cluster.settled(SETTLE_MS);
  assertEquals(countClones(standby), 1);
});

testUnderLoad("R41: a bulk load costs no standby that receives slowly", {
  parameters: { max_wal_size: "128MB" },
  flags: { "cluster-failover-timeout": "2min" },
}, async ({ cluster, before }) => {
  const standbys = await cluster.standbys();
  const clones = standbys.map(countClones);
  for (const standby of standbys) await freezeTitled(standby, /: walreceiver/);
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
      const oldest = "checkpoint; select min(restart_lsn) - '0/0' from pg_replication_slots";
      await until(async () => Number(await valueOn(standby, oldest)) > lsn + (60 << 20) || null, {
        what: "its slots have moved",
      });
    }
  },
);
