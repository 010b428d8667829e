/**
 * Tests `wal_dir`, which keeps the WAL on a separate disk. pg_wal is then a symlink to a directory on that disk.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { basename, dirname, join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import { CAN_MOUNT, fillDisk, mountDisk } from "../../kits/base/disk.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  createTestRepository,
  onPrimary,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { killWithUnreplicatedWal } from "../../kits/postgres/fault_kit.ts";
import { bothStandbys } from "../../kits/postgres/fault_test_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { completeMemberTask, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

const DISK_MB = 512;
const testWithMounts = CAN_MOUNT ? Deno.test : Deno.test.ignore;

function realWalPath({ dataDir }: PgNode): Promise<string> {
  return Deno.realPath(join(dataDir, "pg_wal"));
}

/** Waits until a disk holds the node's current WAL directory, and no leftover one. */
async function untilOnlyWal(node: PgNode, disk: string): Promise<void> {
  assertEquals(dirname(await realWalPath(node)), disk);
  const expected = ["lost+found", basename(await realWalPath(node))].join();
  await until(async () => (await listNames(disk)).join() === expected || null, {
    what: `${disk} has only the current WAL directory`,
  });
}

/** Like a new volume in Kubernetes: it belongs to root, and has lost+found. */
async function mountVolume(): ReturnType<typeof mountDisk> {
  const disk = await mountDisk(DISK_MB);
  await Deno.mkdir(join(disk.path, "lost+found"), { mode: 0o700 });
  return disk;
}

async function untilStatusShows(cluster: PgCluster, text: RegExp): Promise<void> {
  await until(async () => text.test(JSON.stringify(await cluster.view())) || null, {
    what: `the status shows ${text}`,
  });
}

testWithMounts("WAL stays on its own disk through a failover, a rewind, clones and the loss of that disk", async () => {
  await using first = await mountVolume();
  await using second = await mountVolume();
  await using third = await mountVolume();
  const diskOf = ({ id }: { id: number }): string => present([first, second, third][id - 1], "a disk").path;
  await withPgCluster(
    { flagsOf: (id) => ({ "postgresql-wal-dir": diskOf({ id }) }) },
    (cluster) =>
      underLoad(cluster, async (scenario) => {
        const oldPrimary = scenario.before.primary;
        const disk = diskOf(oldPrimary);
        for (const node of cluster.nodes) await untilOnlyWal(node, diskOf(node));

        // A rewind keeps the WAL directory.
        const originalWal = await realWalPath(oldPrimary);
        await killWithUnreplicatedWal(scenario, 1);
        await cluster.untilWritable(scenario.before.epoch);
        oldPrimary.restart();
        await cluster.settled();
        assertMatch(oldPrimary.agent.process().output(), AGENT.rewound);
        assertEquals(await realWalPath(oldPrimary), originalWal);

        // A clone creates a new WAL directory, and deletes the old one.
        await completeMemberTask(cluster, oldPrimary, "reinit");
        await cluster.settled();
        assertNotEquals(await realWalPath(oldPrimary), originalWal);
        await untilOnlyWal(oldPrimary, disk);

        // The node waits for a disk that is not mounted, and writes nothing to its mount point.
        const [cloned, aside] = [await realWalPath(oldPrimary), join(cluster.root, "aside")];
        await oldPrimary.kill();
        await Deno.mkdir(aside);
        await runTool(["mount", "--bind", disk, aside]);
        try {
          await runTool(["umount", "--lazy", disk]);
          await Deno.chmod(disk, 0o777);
          oldPrimary.restart();
          await untilStatusShows(cluster, /No separate file system is mounted/);
          assertEquals(await listNames(disk), []);
          await runTool(["mount", "--bind", aside, disk]);
        } finally {
          await runTool(["umount", "--lazy", aside]);
        }
        const { primary, epoch } = await cluster.settled();
        assertEquals(await realWalPath(oldPrimary), cloned);

        // The primary comes back with an empty disk.
        await primary.kill();
        await Deno.remove(await realWalPath(primary), { recursive: true });
        primary.restart();
        assertNotEquals((await cluster.untilWritable(epoch)).primary.id, primary.id);
        const next = await cluster.settled();
        await untilOnlyWal(primary, diskOf(primary));

        // The primary's WAL disk fills up.
        const filler = join(diskOf(next.primary), "filler");
        await fillDisk(filler);
        assertNotEquals((await cluster.untilWritable(next.epoch)).primary.id, next.primary.id);
        await Deno.remove(filler);
        await cluster.settled();
      }, "light"),
  );
});

testWithMounts("existing WAL moves to wal_dir and back, even after a crash during the move", async () => {
  await using disk = await mountVolume();
  await withPgCluster({}, (cluster) =>
    underLoad(cluster, async () => {
      const [node] = await bothStandbys(cluster);
      const { configFile } = node.agent;
      const [originalConfig, wal] = [await Deno.readTextFile(configFile), await realWalPath(node)];

      await Deno.writeTextFile(configFile, originalConfig.replace(/^\[postgresql\]$/m, `$&\nwal_dir = ${disk.path}`));
      await node.killAgent();
      node.restart();
      await until(
        async () => /wal_dir/.test(node.agent.process().output()) || await realWalPath(node) !== wal || null,
        {
          what: "wal_dir waits for a restart, or the guard has stopped PostgreSQL",
        },
      );

      // Simulates a crash between the two renames of a move.
      await node.kill();
      const unfinished = join(disk.path, "pgraft-wal-00000000");
      await Deno.mkdir(unfinished);
      await chownToNodeUser(unfinished);
      await Deno.symlink(unfinished, `${wal}.pgraft-new`);
      await Deno.rename(wal, `${wal}.pgraft-old`);
      node.restart();
      await untilStreamsWithoutClone(cluster, node);
      await untilOnlyWal(node, disk.path);

      // Without wal_dir, the WAL moves back into the data directory.
      await node.kill();
      await Deno.writeTextFile(configFile, originalConfig);
      node.restart();
      await untilStreamsWithoutClone(cluster, node);
      assertEquals([await realWalPath(node), await listNames(disk.path)], [wal, ["lost+found"]]);
      assertEquals((await listNames(node.dataDir)).filter((name) => name.startsWith("pg_wal")), ["pg_wal"]);
    }, "light"));
});

async function untilStreamsWithoutClone(cluster: PgCluster, node: PgNode): Promise<void> {
  await until(() => node.postmaster(), { what: "PostgreSQL runs" });
  await cluster.settled();
  assert(!AGENT.cloning.test(node.agent.process().output()));
}

testWithMounts("a backup of a cluster with WAL disks is restored onto WAL disks", async () => {
  await using target = await createTestRepository();
  await using source = await mountVolume();
  await withPgCluster({ size: 1, flags: { ...target.flags, "postgresql-wal-dir": source.path } }, async (cluster) => {
    await onPrimary(cluster, "insert into ledger values (1, 7)");
    await untilRestorable(cluster);
    await untilOnlyWal(cluster.node(1), source.path);
  });

  await using first = await mountVolume();
  await using second = await mountVolume();
  await using third = await mountVolume();
  const diskOf = (id: number): string => present([first, second, third][id - 1], "a disk").path;
  const options = {
    flags: target.flags,
    flagsOf: (id: number) => ({ "postgresql-wal-dir": diskOf(id) }),
  };

  await withRestoredCluster(options, "pgraft restore --to latest --unverified", async (cluster) => {
    await cluster.settled();
    assertEquals(await onPrimary(cluster, "select number from ledger"), "7");
    for (const node of cluster.nodes) await untilOnlyWal(node, diskOf(node.id));
  });
});
