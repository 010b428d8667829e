/**
 * Tests cloning under faults. A clone copies a standby's data directory from another node, its source. It is built in
 * the staging directory `DATA_DIR.pgraft-new`, and transfers only the blocks that differ from what is already there: a
 * seed. `node reinit` requests a clone, and with `--discard` deletes the old data first.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. An epoch is the term of
 * one primary: `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream.
 * `runCtl()` runs `pgraft ctl` and expects success, while `tryCtl()` returns any outcome. `LONG_TIMEOUT_FLAGS` keeps a
 * busy machine from causing a failover. The steps of a test share its cluster, and run in order until one fails. The
 * rules that comments cite are in docs/internals/rules.md.
 *
 * Rule R29 says when a data directory is cloned, and how. An automatic clone needs a proven cause, which neither a
 * failed start nor an unreadable directory is.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { listPids, pathExists, present, readCommandLine, sendSignal } from "../../../base/mod.ts";
import { parseMountPoints } from "../../../pg/instance/host/disk.ts";
import { rewindMarker } from "../../../pg/instance/host/layout.ts";
import { CAN_MOUNT, fillDisk, mountDisk } from "../../kits/base/disk.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  LONG_STATEMENT_MS,
  testUnderLoad,
  untilStatusMessage,
  valueOn,
} from "../../kits/postgres/fault_test_kit.ts";
import {
  createTestRepository,
  runBackupCtl,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgClusterOptions, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, post, ROWS, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { findProgram, runTool, tryTool } from "../../kits/programs.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { StandDisk } from "../../stand/machine.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { INSTANCE } from "../../wording/patterns/instance.ts";
import { untilBlockShows, untilBlockShowsRecovery } from "./runbooks.ts";

const CLONE_ENDED = /code=clone_completed|code=operation_failed operation=clone/;
const CLONE_FAILED = /code=operation_failed operation=clone/;
/** A standby's first clone is the one that created it. */
const CLONED_TWICE = /code=clone_completed[^]*code=clone_completed/;
const UNREADABLE = /cannot be read/;
const MOUNT_POINT_IN_CLONE = /is a mount point, so a clone cannot/;

const MB = 1024 * 1024;
const DISK_MB = 200;
/** With a fillfactor of 10, each row of the table `big` takes a page of 8 kB. So many make 100 MB. */
const BIG_TABLE_ROWS = 12800;
/** A seed that has the whole table `big` must save nine tenths of its 100 MB. */
const SAVED_BY_FULL_SEED = 90 * MB;
/** A loose lower bound for a seed that is left from a clone which was interrupted after 40 MB or more. */
const SAVED_BY_RESUMING = 10 * MB;
const UNLIMITED_RATE = "0";

const THREE_NODES = { flags: LONG_TIMEOUT_FLAGS };
/** A primary, a standby, and a witness that only votes in Raft. */
const TWO_NODES = { size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS };

type ClusterTest = (cluster: PgCluster, step: Step) => Promise<void>;

/** Defines a test on a new cluster. */
function test(name: string, options: PgClusterOptions, run: ClusterTest): void {
  Deno.test(name, (t) => withPgCluster(options, (cluster) => run(cluster, orderedSteps(t))));
}

/** Like `test()`, but skipped unless this user may mount file systems. */
function testWithMounts(name: string, options: PgClusterOptions, run: ClusterTest): void {
  Deno.test(name, { ignore: !CAN_MOUNT }, (t) => withPgCluster(options, (cluster) => run(cluster, orderedSteps(t))));
}

// Full disks. Rule R4: a standby stops counting for commits before its data is discarded to make room.

testWithMounts(
  "a tablespace on another disk does not count toward the disk space that a clone needs",
  { size: 1, flags: LONG_TIMEOUT_FLAGS },
  async (cluster) => {
    const primary = cluster.node(1);
    const location = join(cluster.root, "space");
    await createTablespaceLocation(location);
    await primary.query(`create tablespace space location '${location}'`);
    const standby = await cluster.add(2);
    await cluster.settled();
    await using _disk = await moveToSmallDisk(standby);
    // 128 rows take 1 MB, so 130 for each MB make the table a little larger than the standby's small disk.
    await primary.query(
      `create table big with (fillfactor = 10, autovacuum_enabled = off) tablespace space
       as select repeat('x', 700) from generate_series(1, ${DISK_MB * 130})`,
      LONG_STATEMENT_MS,
    );
    await cluster.settled();

    // The command would fail if the clone wanted room for that table on the small disk.
    await runCtl(cluster, `node reinit ${standby.id} --discard --yes`);

    await cluster.settled();
  },
);

const TOO_LITTLE_FOR_A_SECOND_DATA_DIR = { freeKb: 12000 };

testWithMounts("on a full disk, a clone overwrites a half-rewound data directory", TWO_NODES, async (cluster) => {
  const standby = await firstStandby(cluster);
  await using _disk = await moveToSmallDisk(standby);
  await standby.kill();
  // An interrupted rewind leaves this marker, which holds the former pg_control.
  await runTool(["cp", "-a", join(standby.dataDir, "global/pg_control"), `${standby.dataDir}.rewinding`]);
  await fillDiskExcept(join(standby.dataDir, "base/bulk"), TOO_LITTLE_FOR_A_SECOND_DATA_DIR);

  standby.restart();

  await untilLogged(standby, AGENT.cloned);
  await cluster.settled();
});

testWithMounts(
  "on a full disk, reinit --discard deletes the data that an interrupted clone has set aside",
  TWO_NODES,
  async (cluster) => {
    const standby = await firstStandby(cluster);
    await using _disk = await moveToSmallDisk(standby);
    await standby.kill();
    const setAside = `${standby.dataDir}.pgraft-old`;
    await Deno.rename(standby.dataDir, setAside);
    await fillDiskExcept(join(setAside, "base/bulk"), TOO_LITTLE_FOR_A_SECOND_DATA_DIR);
    standby.restart();
    await untilLogged(standby, CLONE_FAILED);

    await runCtl(cluster, `node reinit ${standby.id} --discard --yes --timeout 60`);

    await untilLogged(standby, AGENT.cloned);
    await cluster.settled();
  },
);

testWithMounts("a discard that is killed after its rename still frees a full disk", TWO_NODES, async (cluster) => {
  const standby = await firstStandby(cluster);
  await using _disk = await moveToSmallDisk(standby);
  await cluster.settled();
  await standby.kill();
  // A discard begins by renaming the data directory to the staging directory.
  await Deno.rename(standby.dataDir, stagingDirOf(standby));
  await fillDisk(join(stagingDirOf(standby), "pg_wal/filler"));

  standby.restart();

  await untilLogged(standby, AGENT.cloned);
});

testWithMounts("a clone whose disk is about to fill up", TWO_NODES, async (cluster, step) => {
  const standby = await firstStandby(cluster);
  await using _disk = await moveToSmallDisk(standby, 2 * DISK_MB);
  const filler = join(standby.agent.directory, "filler");
  await createBigTable(cluster);
  await setCloneRate(cluster, "8MB");
  await killAndWipe(standby);
  standby.restart();
  await untilCompared(cluster, standby, 40 * MB);

  await step("stops, and reports the space that it needs", async () => {
    // Of the 100 MB of the table `big`, at least 60 MB are still to come, and only 50 MB stay free.
    await fillDiskExcept(filler, { freeKb: 50000 });

    await untilStatusMessage(cluster, standby, INSTANCE.tooLittleSpace);
  });

  await step("resumes when that space is free", async () => {
    await setCloneRate(cluster, UNLIMITED_RATE);
    await Deno.remove(filler);

    assertGreater(await untilClonedSavingBytes(standby), SAVED_BY_RESUMING);
    await cluster.settled();
  });
});

/** Uses up the small disks of standbys: most with a table that is rolled back, and the rest with a file. */
async function fillStandbyDisks(cluster: PgCluster, primary: PgNode, standbys: readonly PgNode[]): Promise<void> {
  // At 700 rows of 1 kB for each MB, the table alone takes 70 % of a disk, and its WAL as much again.
  await primary.query(
    `begin; create table big as select repeat('x', 1000) from generate_series(1, ${DISK_MB * 700}); rollback`,
    LONG_STATEMENT_MS,
  );
  for (const standby of standbys) {
    await untilState(cluster, standby, /failed|running/);
    await fillDisk(join(standby.agent.directory, "filler"));
  }
}

/** Restarts a node whose disk is full, so that PostgreSQL cannot even write its lock file. */
async function restartWithoutFreeSpace(node: PgNode): Promise<void> {
  await node.kill();
  // PostgreSQL would delete a stale lock file, and reuse its space.
  await runTool(["rm", "-f", join(node.dataDir, "postmaster.pid")]);
  await fillDisk(join(node.agent.directory, "filler"));
  node.restart();
}

/** Waits until status suggests a command that rebuilds a node, and returns it. */
function untilSuggestedReinit(cluster: PgCluster, { id }: PgNode): Promise<string> {
  return until(async () => {
    const { out } = await tryCtl(cluster, "status");
    return new RegExp(`node reinit \\S*${id} --discard`).exec(out)?.[0] ?? null;
  }, { what: "status names the command" });
}

testWithMounts("when the disks of both standbys fill up", THREE_NODES, async (cluster, step) => {
  const standbys = await bothStandbys(cluster);
  const [first, second] = standbys;
  await using _firstDisk = await moveToSmallDisk(first);
  await using _secondDisk = await moveToSmallDisk(second);

  // Clients insert rows throughout, and no acknowledged row may be lost.
  await underLoad(cluster, async ({ ledger, before: { primary, epoch } }) => {
    await fillStandbyDisks(cluster, primary, standbys);
    // A server may also survive, and only lose its WAL receiver. At least one must be unable to start.
    await restartWithoutFreeSpace(first);
    await untilState(cluster, first, /failed/);

    await step("the runbook's diagnosis suggests reinit --discard", async () => {
      const diagnosis = docBlock("docs/runbooks/disk-failures.md#full-diagnose");

      await untilBlockShows(primary, diagnosis, /node reinit \S+ --discard/);
    });

    await step("the command that status suggests rebuilds each standby", async () => {
      for (const standby of standbys) {
        await runCtl(cluster, `${await untilSuggestedReinit(cluster, standby)} --yes`);
        await ledger.untilAcknowledged(ROWS);
      }

      await cluster.settled();
      await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/disk-failures.md#full-verify"));
    });

    await step("an agent that crashed before it deleted the old data still frees its disk", async () => {
      await first.kill();
      const beingDeleted = `${first.dataDir}.pgraft-dropped`;
      await Deno.rename(first.dataDir, beingDeleted);
      await fillDisk(join(beingDeleted, "filler"));

      first.restart();

      await untilLogged(first, AGENT.cloned);
    });

    await step("there was no failover", async () => assertEquals((await cluster.settled()).epoch, epoch));
  }, "light");
});

// Sources

test("a clone switches to another source when its source hangs", {}, async (cluster) => {
  const { primary } = await cluster.settled();
  const [cloned, source] = await bothStandbys(cluster);
  // Clones prefer a node with this tag as their source.
  await runCtl(cluster, `node tags ${source.id} clonefrom=true`);
  // The table takes about 60 MB, so at 1 MB per second its clone is still running when its source freezes.
  await primary.query(
    "create table big with (fillfactor = 10) as select repeat('x', 700) from generate_series(1, 8000)",
  );
  await cluster.settled();
  await setCloneRate(cluster, "1MB");
  const reinit = tryCtl(cluster, `node reinit ${cloned.id} --yes --timeout 120`);
  const firstByte = 1;
  await untilCompared(cluster, cloned, firstByte);

  source.freeze();

  try {
    await setCloneRate(cluster, UNLIMITED_RATE);
    await untilLogged(cloned, /code=operation_stalled[^]*code=clone_completed/);
  } finally {
    source.thaw();
    await reinit;
  }
  await cluster.settled();
});

test("reinit --discard skips a source that lacks one of the primary's tablespaces", THREE_NODES, async (cluster) => {
  const { primary } = await cluster.settled();
  const [cloned, lagging] = await bothStandbys(cluster);
  const location = join(primary.agent.directory, "space");
  await createTablespaceLocation(location);
  // Two servers on one host cannot share a location, so one standby gets the tablespace through a clone.
  for (const standby of [cloned, lagging]) await standby.query("select pg_wal_replay_pause()");
  // The standby's copy of the WAL is scanned too, so the record must be in a later segment.
  await primary.query("select pg_switch_wal()");
  await primary.query(`create tablespace space location '${location}'`, LONG_STATEMENT_MS);
  await runCtl(cluster, `node reinit ${cloned.id} --yes --timeout 40`);
  await runCtl(cluster, `node tags ${lagging.id} clonefrom=true`);

  await runCtl(cluster, `node reinit ${cloned.id} --discard --yes --timeout 40`);

  assertMatch(cloned.agent.output(), INSTANCE.sourceLacksTablespace);
  assertNotMatch(cloned.agent.output(), AGENT.clonedFrom(lagging.id));
});

/** Creates a table, and overwrites 100 bytes in the middle of its first page on one standby. */
async function corruptPageOn(standby: PgNode, primary: PgNode): Promise<void> {
  await primary.query("create table cold with (autovacuum_enabled = off) as select generate_series(1, 1000)");
  await primary.query("checkpoint");
  const path = join(standby.dataDir, await valueOn(primary, "select pg_relation_filepath('cold')"));
  const lsn = await valueOn(primary, "select pg_current_wal_lsn()");
  await until(async () => await valueOn(standby, `select pg_last_wal_replay_lsn() >= '${lsn}'`) === "t" || null, {
    what: "the standby has replayed the checkpoint",
  });
  await standby.query("checkpoint");
  await Deno.writeFile(path, (await Deno.readFile(path)).fill(0xff, 4000, 4100));
}

testUnderLoad(
  "a clone falls back to the primary when its source has a corrupt page",
  THREE_NODES,
  async ({ cluster, before: { primary } }) => {
    const [cloned, source] = await bothStandbys(cluster);
    await runCtl(cluster, `node tags ${source.id} clonefrom=true`);
    await corruptPageOn(source, primary);

    await runCtl(cluster, `node reinit ${cloned.id} --yes --timeout 40`);

    // The log shows a checksum error, and then a clone from the primary.
    assertMatch(cloned.agent.output(), new RegExp(`checksum[^]*node ?${primary.id} code=clone_completed`));
    await cluster.settled();
  },
);

// Interrupted clones

/** Starts a clone of a standby, and stalls it by freezing the primary's sender until the result is disposed of. */
async function startStalledClone(standby: PgNode, primary: PgNode): Promise<Disposable> {
  // This sparse file keeps pg_basebackup busy until it is frozen, as a large database would.
  const bulk = join(primary.dataDir, "bulk");
  await runTool(["truncate", "--size=1G", bulk]);
  await killAndWipe(standby);
  standby.restart();
  const streams = "select 1 from pg_stat_replication where application_name = 'pgraft_clone' and state = 'streaming'";
  await until(async () => await valueOn(primary, streams) || null, { what: "pg_basebackup streams WAL" });
  const sender = await freezeProcessByTitle(primary, /sending backup|BASE_BACKUP/);
  await Deno.remove(bulk);
  return { [Symbol.dispose]: () => void sendSignal(sender, "SIGCONT") };
}

function isRunning(pid: number): boolean {
  return readCommandLine(pid).join("") !== "";
}

test("an orphaned pg_basebackup is terminated before the next clone", TWO_NODES, async (cluster) => {
  const { primary } = await cluster.settled();
  const standby = await firstStandby(cluster);
  using _stall = await startStalledClone(standby, primary);
  const basebackupPids = listPids().filter((pid) => readCommandLine(pid).includes(stagingDirOf(standby)));
  // pg_basebackup forks a second process to stream WAL.
  assertEquals(basebackupPids.length, 2);

  await standby.killAgent();
  standby.restart();
  await untilLogged(standby, CLONE_ENDED);

  assertNotMatch(logOf(standby), CLONE_FAILED);
  assertEquals(basebackupPids.filter(isRunning), []);
  await cluster.settled();
});

test("a clone in progress", {}, async (cluster, step) => {
  await createBigTable(cluster);
  const before = await cluster.settled();
  const standby = await firstStandby(cluster);
  await setCloneRate(cluster, "8MB");
  await killAndWipe(standby);
  standby.restart();
  await untilCompared(cluster, standby, 60 * MB);

  await step("shows its progress in status", async () => {
    const { out } = await tryCtl(cluster, "status");

    assertMatch(out, /cloning \d+ % from \S+, [\d.]+ .?B compared, [\d.]+ .?B sent/);
  });

  await step("resumes after a kill, although its source is no longer the primary", async () => {
    await standby.kill();
    await setCloneRate(cluster, UNLIMITED_RATE);
    await runCtl(cluster, "switchover --yes");

    standby.restart();

    assertGreater(await untilClonedSavingBytes(standby), SAVED_BY_RESUMING);
    assertGreater((await cluster.settled()).epoch, before.epoch);
    await assertHasBigTable(standby);
  });
});

/** A disk that loses what has not been synced when its power is cut. */
interface VolatileDisk extends AsyncDisposable {
  /** Kills the node on this disk as a power loss would. */
  cutPower(): Promise<void>;
}

/** Moves the directory of a dead node to such a disk. */
async function moveToVolatileDisk(node: PgNode): Promise<VolatileDisk> {
  const { directory } = node.agent;
  await Deno.rename(directory, `${directory}.before`);
  const disk = new StandDisk(directory);
  await disk.create();
  await using cleanup = new AsyncDisposableStack();
  cleanup.defer(async () => {
    await node.kill();
    await runTool(["umount", "--lazy", directory]);
  });
  await runTool(["sh", "-ec", 'cp -a "$0.before/." "$0"; rmdir "$0/lost+found"; sync', directory]);
  return Object.assign(cleanup.move(), {
    async cutPower(): Promise<void> {
      node.freeze();
      await disk.set("fail");
      await node.kill();
      await disk.set("ok");
    },
  });
}

testWithMounts("a clone amid power losses", TWO_NODES, async (cluster, step) => {
  const standby = await firstStandby(cluster);
  await createBigTable(cluster);
  await setCloneRate(cluster, "16MB");
  await killAndWipe(standby);
  await using disk = await moveToVolatileDisk(standby);

  // Two arbitrary points, early and late in the 100 MB of the table `big`.
  for (const megabytes of [30, 70]) {
    await step(`gets as far as ${megabytes} MB, where the power fails`, async () => {
      standby.restart();
      await untilCompared(cluster, standby, megabytes * MB);
      await disk.cutPower();
    });
  }

  await step("is not repeated after a power loss right at its end", async () => {
    standby.restart();
    await untilClonedSavingBytes(standby);

    await disk.cutPower();
    standby.restart();

    await cluster.settled();
    assertNotMatch(logOf(standby), AGENT.cloning);
  });

  await step("has all rows", () => assertHasBigTable(standby));

  await step("has valid checksums", async () => {
    await runCtl(cluster, `node stop ${standby.id} --yes`);

    await runTool([findProgram("pg_checksums"), "--check", standby.dataDir]);
  });
});

test("a node that becomes the primary deletes its interrupted clone", {}, async (cluster) => {
  const standby = await firstStandby(cluster);
  // This copy stands for what an interrupted clone leaves.
  await runTool(["cp", "-a", standby.dataDir, stagingDirOf(standby)]);

  await runCtl(cluster, `switchover ${standby.id} --yes`);

  await until(async () => !await pathExists(stagingDirOf(standby)) || null, {
    what: "the staging directory is deleted",
  });
});

// Seeds

test("a snapshot of the primary seeds a clone", TWO_NODES, async (cluster, step) => {
  await createBigTable(cluster);
  const { primary } = await cluster.settled();
  const standby = await firstStandby(cluster);
  await primary.query("checkpoint");
  const locations = [
    { name: "in place of the data directory", path: standby.dataDir },
    { name: "in place of the staging directory", path: stagingDirOf(standby) },
  ];

  for (const { name, path } of locations) {
    await step(name, async () => {
      await killAndWipe(standby);
      await runTool(["cp", "-a", primary.dataDir, path]);

      standby.restart();

      assertGreater(await untilClonedSavingBytes(standby), SAVED_BY_FULL_SEED);
      await cluster.settled();
    });
  }
});

/** Backs up a new single-node cluster that has the table `big`, and keeps its data directory at `keepAt`. */
function backUpAndKeepData(options: PgClusterOptions, keepAt: string): Promise<void> {
  return withPgCluster(options, async (cluster) => {
    await untilRestorable(cluster);
    await createBigTable(cluster);
    await runBackupCtl(cluster, "create --full");
    await cluster.node(1).kill();
    await Deno.rename(cluster.node(1).dataDir, keepAt);
  });
}

Deno.test("after a restore, a node of the old cluster seeds its clone with its former data", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.encryptedFlags, "backup-test-interval": "0" };
  const formerData = join(repository.root, "former");
  await backUpAndKeepData({ size: 1, flags }, formerData);

  await withRestoredCluster({ size: 1, flags }, "pgraft restore --to latest", async (cluster) => {
    await cluster.settled();
    const standby = await cluster.add(2);
    await cluster.settled();
    await killAndWipe(standby);
    await Deno.rename(formerData, stagingDirOf(standby));

    standby.restart();

    assertGreater(await untilClonedSavingBytes(standby), SAVED_BY_FULL_SEED);
    await cluster.settled();
    await assertHasBigTable(standby);
  });
});

// Mount points

/** Mounts a node's data directory, a sibling or a subdirectory onto itself, so that it cannot be renamed or deleted. */
async function makeMountPoint(node: PgNode, path: string): Promise<AsyncDisposable> {
  await runTool(["mount", "--bind", path, path]);
  return { [Symbol.asyncDispose]: () => unmountAllOf(node) };
}

/** Looks the mount points up, because a clone may have renamed their parents. */
async function unmountAllOf({ dataDir }: PgNode): Promise<void> {
  const mounts = parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo"));
  for (const mount of mounts.filter((mountPoint) => mountPoint.startsWith(dataDir))) {
    await tryTool(["umount", "--lazy", mount]);
  }
}

/** Undoes the wrapping of lines in the output of ctl. */
function unwrapped(text: string): string {
  return text.replace(/\s+/g, " ");
}

testWithMounts("reinit --discard refuses to delete data whose pg_wal is a mount point", TWO_NODES, async (cluster) => {
  const standby = await firstStandby(cluster);
  await using _mount = await makeMountPoint(standby, join(standby.dataDir, "pg_wal"));

  const { err } = await tryCtl(cluster, `node reinit ${standby.id} --discard --yes --timeout 20`);

  assertMatch(unwrapped(err), MOUNT_POINT_IN_CLONE);
  await cluster.settled();
  assertNotMatch(logOf(standby), CLONED_TWICE);
});

testWithMounts("a mounted pg_stat_tmp", TWO_NODES, async (cluster, step) => {
  const standby = await firstStandby(cluster);
  await standby.kill();
  await using _mount = await makeMountPoint(standby, join(standby.dataDir, "pg_stat_tmp"));

  await step("does not prevent the clone of a half-rewound node", async () => {
    // An interrupted rewind leaves this file, which forces a clone.
    await Deno.writeTextFile(rewindMarker(standby.dataDir), "");

    standby.restart();
    await untilLogged(standby, CLONE_ENDED);

    assertNotMatch(logOf(standby), CLONE_FAILED);
    await cluster.settled();
  });

  await step("does not prevent reinit --discard", async () => {
    await runCtl(cluster, `node reinit ${standby.id} --discard --yes --timeout 40`);
  });
});

testWithMounts("replaced data with a mounted pg_wal does not block the next clone", TWO_NODES, async (cluster) => {
  const standby = await firstStandby(cluster);
  await using _mount = await makeMountPoint(standby, join(standby.dataDir, "pg_wal"));
  await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 40`);
  await until(() => AGENT.replacedDataDeleted.exec(standby.agent.output()), { what: "the old data is deleted" });

  await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 40`);

  assertMatch(standby.agent.output(), /code=old_data_not_removed/);
});

testWithMounts("a snapshot that is mounted as the staging directory", TWO_NODES, async (cluster, step) => {
  const standby = await firstStandby(cluster);
  await standby.kill();
  await Deno.rename(standby.dataDir, stagingDirOf(standby));
  await using _mount = await makeMountPoint(standby, stagingDirOf(standby));

  await step("is rejected before it is changed", async () => {
    standby.restart();
    await untilLogged(standby, CLONE_FAILED);

    assertMatch(logOf(standby), MOUNT_POINT_IN_CLONE);
    assert(await pathExists(join(stagingDirOf(standby), "global/pg_control")));
  });

  await step("no longer blocks the clone once it is unmounted", async () => {
    await unmountAllOf(standby);

    await cluster.settled();
  });
});

// Standbys that cannot start

test("reinit replaces a data directory whose postgresql.auto.conf is unreadable", THREE_NODES, async (cluster) => {
  const standby = await firstStandby(cluster);
  await Deno.chmod(join(standby.dataDir, "postgresql.auto.conf"), 0o000);

  await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 60`);
  await cluster.settled();

  const autoConf = await valueOn(standby, "select pg_read_file('postgresql.auto.conf')");
  assertMatch(autoConf, /primary_conninfo/);
});

/** Creates the database "other", and makes its directory on a standby read-only. */
async function createReadOnlyDatabaseOn(standby: PgNode, primary: PgNode): Promise<void> {
  await primary.query("create database other", LONG_STATEMENT_MS);
  const oid = await valueOn(primary, "select oid from pg_database where datname = 'other'");
  await until(async () => await valueOn(standby, `select 1 from pg_database where oid = ${oid}`) || null, {
    what: "the standby has the database",
  });
  // Otherwise each start of PostgreSQL 14 copies the database again, and fails early for that reason.
  await standby.query("checkpoint", LONG_STATEMENT_MS);
  await Deno.chmod(join(standby.dataDir, "base", oid), 0o500);
}

test("a standby that keeps crashing late in WAL replay", THREE_NODES, async (cluster, step) => {
  const { primary } = await cluster.settled();
  const standby = await firstStandby(cluster);
  await createReadOnlyDatabaseOn(standby, primary);
  // Each start replays a long backlog, and then fails to create a table in the read-only directory.
  const startupPid = await freezeProcessByTitle(standby, /: startup /);
  await primary.query("create table backlog as select generate_series(1, 2000000)", LONG_STATEMENT_MS);
  using session = await primary.connect("other");
  await session.query("create table fatal ()");

  await step("is reported with the cause and a hint to reinit", async () => {
    sendSignal(startupPid, "SIGCONT");

    await untilStatusMessage(cluster, standby, /Permission denied[^]*node reinit/);
  });

  await step("streams again after reinit", async () => {
    await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 60`);

    await cluster.settled();
  });
});

/** Writes WAL whose replay crashes a standby, after a while, for as long as `location` does not exist. */
async function writeWalThatNeeds(location: string, primary: PgNode): Promise<void> {
  await createTablespaceLocation(location);
  await primary.query("create table filler as select generate_series(1, 1500000)", LONG_STATEMENT_MS);
  await primary.query(`create tablespace gone location '${location}'`);
  await primary.query("drop tablespace gone");
  await Deno.remove(location, { recursive: true });
}

testWithMounts("restart retries a crashing standby that cannot be cloned", TWO_NODES, async (cluster) => {
  const { primary } = await cluster.settled();
  const standby = await firstStandby(cluster);
  const location = join(cluster.root, "space");
  // The node may not remove what root has put there, so each clone fails.
  await Deno.mkdir(join(stagingDirOf(standby), "kept/kept"), { recursive: true });
  await runCtl(cluster, `node stop ${standby.id} --yes`);
  await writeWalThatNeeds(location, primary);
  await tryCtl(cluster, `node start ${standby.id} --timeout 1`);
  await untilStatusMessage(cluster, standby, /keeps failing/);
  await post(standby, `/v1/nodes/${standby.id}/reinit`, {});
  await untilLogged(standby, CLONE_FAILED);

  await createTablespaceLocation(location);
  await runCtl(cluster, `restart ${standby.id} --yes --timeout 30`);

  await cluster.settled();
  assertNotMatch(logOf(standby), CLONED_TWICE);
});

/** Each `directory` is relative to the data directory. */
const WRONG_PERMISSIONS = [
  { name: "a world-writable data directory", directory: ".", mode: 0o777, error: /invalid permissions[^]*node reinit/ },
  { name: "an unreadable subdirectory", directory: "global", mode: 0o000, error: UNREADABLE },
  { name: "an unreadable data directory", directory: ".", mode: 0o000, error: UNREADABLE },
];

test("a standby with wrong permissions", THREE_NODES, async (cluster, step) => {
  const standby = await firstStandby(cluster);

  for (const { name, directory, mode, error } of WRONG_PERMISSIONS) {
    const path = join(standby.dataDir, directory);
    const logOffset = standby.agent.output().length;

    await step(`reports ${name}`, async () => {
      await Deno.chmod(path, mode);
      standby.killPostmaster();

      await untilStatusMessage(cluster, standby, error);
      const { out } = await tryCtl(cluster, "status");
      assertMatch(unwrapped(out), error);
    });

    await step(`rejoins without a clone once ${name} is fixed`, async () => {
      await Deno.chmod(path, 0o700);

      await cluster.settled();
      assertNotMatch(standby.agent.output().slice(logOffset), AGENT.cloning);
    });
  }
});

test("a standby that crashes and becomes unreadable at once keeps reporting", THREE_NODES, async (cluster) => {
  const standby = await firstStandby(cluster);

  // The agent is frozen, so that it finds both faults together.
  standby.freeze();
  for (const pid of standby.processes()) sendSignal(pid, "SIGKILL");
  await standby.stopped();
  await Deno.chmod(standby.dataDir, 0o000);
  standby.thaw();

  await untilStatusMessage(cluster, standby, UNREADABLE);
  await Deno.chmod(standby.dataDir, 0o700);
  await cluster.settled();
});

// Rule R21: a standby's rejoin never waits for the primary to accept clients, or each would wait for the other.
test(
  "reinit replaces a standby that fails to start while the promoted primary waits for it",
  { ...TWO_NODES, flags: { ...LONG_TIMEOUT_FLAGS, "cluster-synchronous-mode": "strict" } },
  async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const standby = await firstStandby(cluster);
    // PostgreSQL does not start without this directory.
    await Deno.remove(join(standby.dataDir, "pg_notify"));
    standby.killPostmaster();
    await untilStatusMessage(cluster, standby, /pg_notify[^]*node reinit/);
    // After a crash the primary is promoted a second time. In mode strict, it then needs a standby to accept clients.
    primary.killPostmaster();
    await untilLogged(primary, /code=promotion_completed[^]*code=promotion_completed/);

    await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 60`);

    await cluster.untilWritable(epoch);
  },
);

// Shared by the sections above

async function firstStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

function stagingDirOf({ dataDir }: PgNode): string {
  return `${dataDir}.pgraft-new`;
}

/** Returns what a node's agent has logged since its last start. */
function logOf({ agent }: PgNode): string {
  return agent.process().output();
}

/** Kills a node and deletes its data directory, so that its next start clones. */
async function killAndWipe(node: PgNode): Promise<void> {
  await node.kill();
  await Deno.remove(node.dataDir, { recursive: true });
}

async function createTablespaceLocation(location: string): Promise<void> {
  await Deno.mkdir(location);
  await chownToNodeUser(location);
}

/** Creates a file that takes all but `freeKb` of its disk. */
async function fillDiskExcept(path: string, { freeKb }: { freeKb: number }): Promise<void> {
  const script = 'free=$(df --output=avail -k "$(dirname "$0")" | tail -1); fallocate -l $((free - $1))K "$0"';
  await runTool(["sh", "-c", script, path, String(freeKb)]);
}

/** Moves a node's directory, with pgraft's files and PostgreSQL's, to a small disk. */
async function moveToSmallDisk(node: PgNode, sizeMb = DISK_MB): Promise<AsyncDisposable> {
  const { directory } = node.agent;
  const disk = await mountDisk(sizeMb);
  await node.kill();
  await runTool(["cp", "-a", `${directory}/.`, disk.path]);
  await runTool(["mount", "--bind", disk.path, directory]);
  node.restart();
  await node.agent.ready();
  return {
    async [Symbol.asyncDispose](): Promise<void> {
      await node.kill();
      await runTool(["umount", "--lazy", directory]);
      await disk[Symbol.asyncDispose]();
    },
  };
}

function untilState(cluster: PgCluster, { id }: PgNode, state: RegExp): Promise<void> {
  return until(async () => {
    const member = (await cluster.view()).members.find((member) => member.id === id);
    assertMatch(member?.state ?? "", state);
  }, { what: `node ${id} is ${state}` });
}

/** Throttles clones, so that a test can interrupt them. Does not wait for a node that is down to apply the rate. */
function setCloneRate(cluster: PgCluster, rate: string): Promise<unknown> {
  return tryCtl(cluster, `config set postgresql.clone_max_rate=${rate} --timeout 5`);
}

/** Waits until a node's clone has got through so many bytes of the database, sent or not. */
function untilCompared(cluster: PgCluster, { id }: PgNode, bytes: number): Promise<unknown> {
  return until(async () => {
    const progress = (await cluster.view()).members.find((member) => member.id === id)?.transfer_progress;
    return (progress?.done_bytes ?? 0) >= bytes || null;
  }, { what: `node ${id} has compared ${bytes} bytes`, timeoutMs: LONG_STATEMENT_MS });
}

/** Waits until a node has cloned since its last start, and returns how many bytes its seed has saved. */
async function untilClonedSavingBytes(node: PgNode): Promise<number> {
  const [, compared, sent] = await until(
    () => /code=clone_completed.* compared_bytes=(\d+) sent_bytes=(\d+)/.exec(logOf(node)),
    { what: "the clone is complete", timeoutMs: LONG_STATEMENT_MS },
  );
  return Number(compared) - Number(sent);
}

/** Creates the table `big`, which causes little WAL. Only full-page images give all nodes the same bytes. */
async function createBigTable(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query(
    `create table big with (fillfactor = 10, autovacuum_enabled = off)
     as select repeat('x', 700) from generate_series(1, ${BIG_TABLE_ROWS})`,
    LONG_STATEMENT_MS,
  );
  for (const statement of ["checkpoint", "vacuum freeze big"]) await primary.query(statement, LONG_STATEMENT_MS);
  await cluster.settled();
}

async function assertHasBigTable(node: PgNode): Promise<void> {
  assertEquals(await valueOn(node, "select count(*) from big"), String(BIG_TABLE_ROWS));
}
