/**
 * Tests `wal_dir`, which keeps the WAL on a separate disk. pg_wal is then a symlink to a directory on that disk.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. An epoch is the term of
 * one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 * A rewind runs pg_rewind, and a clone copies a new data directory. `underLoad()` has clients insert rows throughout,
 * and fails if an acknowledged row is lost. The steps of a test share its cluster, and run in order until one fails.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals, assertNotMatch } from "@std/assert";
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
import { type PgCluster, type PgClusterOptions, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { completeMemberTask, type FaultUnderLoad, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";
import { orderedSteps } from "../../kits/steps.ts";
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

/** A WAL disk for each of three nodes. */
interface WalDisks extends AsyncDisposable {
  pathOf(id: number): string;
  flagsOf(id: number): Record<string, string>;
}

async function mountWalDisks(): Promise<WalDisks> {
  await using stack = new AsyncDisposableStack();
  const disks = [stack.use(await mountVolume()), stack.use(await mountVolume()), stack.use(await mountVolume())];
  const pathOf = (id: number): string => present(disks[id - 1], "a disk").path;
  return Object.assign(stack.move(), { pathOf, flagsOf: (id: number) => ({ "postgresql-wal-dir": pathOf(id) }) });
}

/** Runs a function with a disk unmounted from its mount point, which anybody may then write to. */
async function whileUnmounted(cluster: PgCluster, disk: string, run: () => Promise<void>): Promise<void> {
  // A second mount keeps the disk's content alive.
  const aside = join(cluster.root, "aside");
  await Deno.mkdir(aside);
  await runTool(["mount", "--bind", disk, aside]);
  try {
    await runTool(["umount", "--lazy", disk]);
    await Deno.chmod(disk, 0o777);
    await run();
    await runTool(["mount", "--bind", aside, disk]);
  } finally {
    await runTool(["umount", "--lazy", aside]);
  }
}

/** Runs a function on a new cluster under write load. */
function withLoadedCluster(options: PgClusterOptions, run: (scenario: FaultUnderLoad) => Promise<void>): Promise<void> {
  return withPgCluster(options, (cluster) => underLoad(cluster, run, "light"));
}

testWithMounts("with a WAL disk on each node", async (t) => {
  const step = orderedSteps(t);
  await using disks = await mountWalDisks();

  await withLoadedCluster({ flagsOf: disks.flagsOf }, async (scenario) => {
    const { cluster, before: { primary: firstPrimary, epoch: firstEpoch } } = scenario;
    const firstDisk = disks.pathOf(firstPrimary.id);

    await step("every node starts with its WAL on its disk", async () => {
      for (const node of cluster.nodes) await untilOnlyWal(node, disks.pathOf(node.id));
    });

    await step("a rewind keeps the WAL directory", async () => {
      const walBefore = await realWalPath(firstPrimary);
      const unreplicatedCommits = 1;
      await killWithUnreplicatedWal(scenario, unreplicatedCommits);
      await cluster.untilWritable(firstEpoch);

      firstPrimary.restart();
      await cluster.settled();

      assertMatch(firstPrimary.agent.process().output(), AGENT.rewound);
      assertEquals(await realWalPath(firstPrimary), walBefore);
    });

    await step("a clone replaces the WAL directory", async () => {
      const walBefore = await realWalPath(firstPrimary);

      // This requests a clone, and waits until it is done.
      await completeMemberTask(cluster, firstPrimary, "reinit");
      await cluster.settled();

      assertNotEquals(await realWalPath(firstPrimary), walBefore);
      await untilOnlyWal(firstPrimary, firstDisk);
    });

    await step("a node waits for a disk that is not mounted, instead of using its mount point", async () => {
      const walBefore = await realWalPath(firstPrimary);
      await firstPrimary.kill();

      await whileUnmounted(cluster, firstDisk, async () => {
        firstPrimary.restart();

        await untilStatusShows(cluster, /No separate file system is mounted/);
        assertEquals(await listNames(firstDisk), []);
      });

      await cluster.settled();
      assertEquals(await realWalPath(firstPrimary), walBefore);
    });

    await step("a primary that returns with an empty disk rejoins as a standby", async () => {
      const { primary, epoch } = await cluster.settled();
      await primary.kill();
      await Deno.remove(await realWalPath(primary), { recursive: true });

      primary.restart();

      const after = await cluster.untilWritable(epoch);
      assertNotEquals(after.primary.id, primary.id);
      await cluster.settled();
      await untilOnlyWal(primary, disks.pathOf(primary.id));
    });

    await step("a primary whose disk fills up is replaced", async () => {
      const { primary, epoch } = await cluster.settled();
      const filler = join(disks.pathOf(primary.id), "filler");

      await fillDisk(filler);

      const after = await cluster.untilWritable(epoch);
      assertNotEquals(after.primary.id, primary.id);
      await Deno.remove(filler);
      await cluster.settled();
    });
  });
});

async function untilStreamsWithoutClone(cluster: PgCluster, node: PgNode): Promise<void> {
  await until(() => node.postmaster(), { what: "PostgreSQL runs" });
  await cluster.settled();
  assertNotMatch(node.agent.process().output(), AGENT.cloning);
}

/** Leaves a dead node as a crash between the two renames of a move would: without any pg_wal. */
async function simulateInterruptedMove(pgWal: string, disk: string): Promise<void> {
  // pgraft names its WAL directories with eight random hex digits. These are arbitrary.
  const unfinished = join(disk, "pgraft-wal-00000000");
  await Deno.mkdir(unfinished);
  await chownToNodeUser(unfinished);
  await Deno.symlink(unfinished, `${pgWal}.pgraft-new`);
  await Deno.rename(pgWal, `${pgWal}.pgraft-old`);
}

testWithMounts("the existing WAL of a standby", async (t) => {
  const step = orderedSteps(t);
  await using disk = await mountVolume();

  await withLoadedCluster({}, async ({ cluster }) => {
    const [standby] = await bothStandbys(cluster);
    const { configFile } = standby.agent;
    const originalConfig = await Deno.readTextFile(configFile);
    const pgWal = await realWalPath(standby);

    await step("is due to move once the agent restarts with wal_dir", async () => {
      await Deno.writeTextFile(configFile, originalConfig.replace(/^\[postgresql\]$/m, `$&\nwal_dir = ${disk.path}`));

      await standby.killAgent();
      standby.restart();

      // The move needs a restart of PostgreSQL. It happens at once if that was stopped while the agent was away.
      await until(async () => {
        const isAnnounced = /wal_dir/.test(standby.agent.process().output());
        return isAnnounced || await realWalPath(standby) !== pgWal || null;
      }, { what: "wal_dir waits for a restart, or the guard has stopped PostgreSQL" });
    });

    await step("moves to wal_dir, even after a crash during the move", async () => {
      await standby.kill();
      await simulateInterruptedMove(pgWal, disk.path);

      standby.restart();

      await untilStreamsWithoutClone(cluster, standby);
      await untilOnlyWal(standby, disk.path);
    });

    await step("moves back when wal_dir is removed, and leaves nothing behind", async () => {
      await standby.kill();
      await Deno.writeTextFile(configFile, originalConfig);

      standby.restart();

      await untilStreamsWithoutClone(cluster, standby);
      assertEquals(await realWalPath(standby), pgWal);
      assertEquals(await listNames(disk.path), ["lost+found"]);
      const walEntries = (await listNames(standby.dataDir)).filter((name) => name.startsWith("pg_wal"));
      assertEquals(walEntries, ["pg_wal"]);
    });
  });
});

testWithMounts("a backup of a cluster with WAL disks is restored onto WAL disks", async () => {
  await using repository = await createTestRepository();
  await using sourceDisk = await mountVolume();
  const sourceFlags = { ...repository.flags, "postgresql-wal-dir": sourceDisk.path };
  await withPgCluster({ size: 1, flags: sourceFlags }, async (cluster) => {
    // Every test cluster has the table ledger (writer, number).
    await onPrimary(cluster, "insert into ledger values (1, 7)");
    await untilRestorable(cluster);
    await untilOnlyWal(cluster.node(1), sourceDisk.path);
  });
  await using disks = await mountWalDisks();
  const options = { flags: repository.flags, flagsOf: disks.flagsOf };

  await withRestoredCluster(options, "pgraft restore --to latest --unverified", async (cluster) => {
    await cluster.settled();

    assertEquals(await onPrimary(cluster, "select number from ledger"), "7");
    for (const node of cluster.nodes) await untilOnlyWal(node, disks.pathOf(node.id));
  });
});
