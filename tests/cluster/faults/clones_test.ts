/**
 * Tests cloning a standby's data directory under faults. A clone is staged in `DATA_DIR.pgraft-new`, and transfers
 * only the blocks that differ from what is already there. `node reinit --discard` deletes the old data first.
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
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, post, ROWS, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { findProgram, runTool, tryTool } from "../../kits/programs.ts";
import { StandDisk } from "../../stand/machine.ts";
import { AGENT } from "../../wording/patterns/agent.ts";
import { INSTANCE } from "../../wording/patterns/instance.ts";
import { untilBlockShows, untilBlockShowsRecovery } from "./runbooks.ts";

const CLONE_ENDED = /code=clone_completed|code=operation_failed operation=clone/;
const CLONE_FAILED = /code=operation_failed operation=clone/;
const clonedAfterChecksumErrorMessage = (sourceId: number): RegExp =>
  new RegExp(`checksum[^]*node ?${sourceId} code=clone_completed`);
const CLONED_TWICE = /code=clone_completed[^]*code=clone_completed/;
const UNREADABLE = /cannot be read/;
const MOUNT_POINT_IN_CLONE = /is a mount point, so a clone cannot/;

const MB = 1024 * 1024;
const DISK_MB = 200;
const testWithMounts = CAN_MOUNT ? Deno.test : Deno.test.ignore;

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

function untilState(cluster: PgCluster, { id }: PgNode, state: RegExp): Promise<unknown> {
  return until(
    async () => state.test((await cluster.view()).members.find((member) => member.id === id)?.state ?? "") || null,
    {
      what: `node ${id} is ${state}`,
    },
  );
}

/** Does not wait for a node that is down to apply the setting. */
function setCloneRate(cluster: PgCluster, rate: string): Promise<unknown> {
  return tryCtl(cluster, `config set postgresql.clone_max_rate=${rate} --timeout 5`);
}

/** Waits until a node's clone has compared so many bytes. */
function untilCompared(cluster: PgCluster, { id }: PgNode, bytes: number): Promise<unknown> {
  return until(async () => {
    const progress = (await cluster.view()).members.find((member) => member.id === id)?.transfer_progress;
    return (progress?.done_bytes ?? 0) >= bytes || null;
  }, { what: `node ${id} has compared ${bytes} bytes`, timeoutMs: LONG_STATEMENT_MS });
}

/** Waits until a node's current process has cloned, and returns how many bytes of the database were not sent. */
async function untilClonedSavingBytes(node: PgNode): Promise<number> {
  const [, compared, sent] = await until(
    () => /code=clone_completed.* compared_bytes=(\d+) sent_bytes=(\d+)/.exec(node.agent.process().output()),
    {
      what: "the clone is complete",
      timeoutMs: LONG_STATEMENT_MS,
    },
  );
  return Number(compared) - Number(sent);
}

/** Creates a table of 100 MB that causes little WAL. Only full-page images give all nodes the same bytes. */
async function createBigTable(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query(
    `create table big with (fillfactor = 10, autovacuum_enabled = off)
     as select repeat('x', 700) from generate_series(1, 12800)`,
    LONG_STATEMENT_MS,
  );
  for (const statement of ["checkpoint", "vacuum freeze big"]) await primary.query(statement, LONG_STATEMENT_MS);
  await cluster.settled();
}

testWithMounts(
  "a tablespace on another disk does not count toward the disk space that a clone needs",
  () =>
    withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const [primary, location] = [cluster.node(1), join(cluster.root, "space")];
      await Deno.mkdir(location);
      await chownToNodeUser(location);
      await primary.query(`create tablespace space location '${location}'`);
      const standby = await cluster.add(2);
      await cluster.settled();
      await using _disk = await moveToSmallDisk(standby);

      // With about one row per page, the table is larger than the standby's small disk.
      await primary.query(
        `create table big with (fillfactor = 10, autovacuum_enabled = off) tablespace space
       as select repeat('x', 700) from generate_series(1, ${DISK_MB * 130})`,
        LONG_STATEMENT_MS,
      );
      await cluster.settled();

      await runCtl(cluster, "node reinit 2 --discard --yes");
      await cluster.settled();
    }),
);

/** Each script creates the state in the data directory `$0`, and names the file `$bulk` that will fill the disk. */
const INTERRUPTED_STATES = [{
  name: "a half-rewound data directory is overwritten by its clone",
  script: 'cp -a "$0/global/pg_control" "$0.rewinding"; bulk="$0/base/bulk"',
  needsOperator: false,
}, {
  name: "a data directory that an interrupted clone set aside can be discarded",
  script: 'mv "$0" "$0.pgraft-old"; bulk="$0.pgraft-old/base/bulk"',
  needsOperator: true,
}];

for (const { name, script, needsOperator } of INTERRUPTED_STATES) {
  testWithMounts(
    `R4: on a full disk, ${name}`,
    () =>
      withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
        const standby = present((await cluster.standbys())[0], "a standby");
        await using _disk = await moveToSmallDisk(standby);
        await standby.kill();

        // Leaves 12 MB free, too little for a second data directory.
        const fill = 'fallocate -l $(($(df --output=avail -k "${0%/*}" | tail -1) - 12000))K "$bulk"';
        await runTool(["sh", "-c", `${script}; ${fill}`, standby.dataDir]);

        standby.restart();
        if (needsOperator) {
          await untilLogged(standby, CLONE_FAILED);
          await runCtl(cluster, `node reinit ${standby.id} --discard --yes --timeout 60`);
        }

        await untilLogged(standby, AGENT.cloned);
        await cluster.settled();
      }),
  );
}

Deno.test("reinit replaces a data directory whose postgresql.auto.conf is unreadable", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const [standby] = await bothStandbys(cluster);
    const autoConf = join(standby.dataDir, "postgresql.auto.conf");
    await Deno.chmod(autoConf, 0);

    await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 60`);
    await cluster.settled();

    assertEquals(await valueOn(standby, "select pg_read_file('postgresql.auto.conf') ~ 'primary_conninfo'"), "t");
  }));

Deno.test("a clone switches to another source when its source hangs", () =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const [cloned, source] = await bothStandbys(cluster);
    await runCtl(cluster, `node tags ${source.id} clonefrom=true`);
    await primary.query(
      "create table big with (fillfactor = 10) as select repeat('x', 700) from generate_series(1, 8000)",
    );
    await cluster.settled();

    // The clone is throttled, so that it is still running when its source freezes.
    await setCloneRate(cluster, "1MB");
    const reinit = tryCtl(cluster, `node reinit ${cloned.id} --yes --timeout 120`);
    await untilCompared(cluster, cloned, 1);
    source.freeze();
    try {
      await setCloneRate(cluster, "0");
      await untilLogged(cloned, /code=operation_stalled[^]*code=clone_completed/);
    } finally {
      source.thaw();
      await reinit;
    }
    await cluster.settled();
  }));

Deno.test("an orphaned pg_basebackup is terminated before the next clone", () =>
  withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const cloned = present((await cluster.standbys())[0], "a standby");
    // This sparse file keeps pg_basebackup busy until it is frozen.
    const bulk = join(primary.dataDir, "bulk");
    await runTool(["truncate", "--size=1G", bulk]);

    await cloned.kill();
    await Deno.remove(cloned.dataDir, { recursive: true });
    cloned.restart();
    const streams = "select 1 from pg_stat_replication where application_name = 'pgraft_clone' and state = 'streaming'";
    await until(async () => await valueOn(primary, streams) || null, { what: "pg_basebackup streams WAL" });
    // The copy of a large database would take as long.
    const sender = await freezeProcessByTitle(primary, /sending backup|BASE_BACKUP/);
    using cleanup = new DisposableStack();
    cleanup.defer(() => sendSignal(sender, "SIGCONT"));
    await Deno.remove(bulk);

    const orphans = listPids().filter((pid) => readCommandLine(pid).includes(`${cloned.dataDir}.pgraft-new`));
    // pg_basebackup forks a second process to stream WAL.
    assertEquals(orphans.length, 2);

    await cloned.agent.kill();
    cloned.restart();

    const readLog = (): string => cloned.agent.process().output();
    await until(() => CLONE_ENDED.exec(readLog()), { what: "the next clone ends" });
    assertNotMatch(readLog(), CLONE_FAILED);
    assertEquals(orphans.filter((pid) => readCommandLine(pid).join("") !== ""), []);
    await cluster.settled();
  }));

Deno.test("a clone continues after its node is killed and its source is no longer the primary", () =>
  withPgCluster({}, async (cluster) => {
    await createBigTable(cluster);
    const { epoch } = await cluster.settled();
    const [cloned] = await bothStandbys(cluster);

    await setCloneRate(cluster, "8MB");
    await cloned.kill();
    await Deno.remove(cloned.dataDir, { recursive: true });
    cloned.restart();
    await untilCompared(cluster, cloned, 60 * MB);
    assertMatch((await tryCtl(cluster, "status")).out, /cloning \d+ % from \S+, [\d.]+ .?B compared, [\d.]+ .?B sent/);

    await cloned.kill();
    await setCloneRate(cluster, "0");
    await runCtl(cluster, "switchover --yes");
    cloned.restart();

    assertGreater(await untilClonedSavingBytes(cloned), 10 * MB);
    assertGreater((await cluster.settled()).epoch, epoch);
    assertEquals(await valueOn(cloned, "select count(*) from big"), "12800");
  }));

Deno.test("a snapshot of the primary seeds a clone, as the data directory or as the staging directory", () =>
  withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    await createBigTable(cluster);
    const { primary } = await cluster.settled();
    const standby = present((await cluster.standbys())[0], "a standby");
    await primary.query("checkpoint");

    // The snapshot is put first in place of the data directory, then in place of the staging directory.
    for (const suffix of ["", ".pgraft-new"]) {
      await standby.kill();
      await Deno.remove(standby.dataDir, { recursive: true });
      await runTool(["cp", "-a", primary.dataDir, standby.dataDir + suffix]);
      standby.restart();

      assertGreater(await untilClonedSavingBytes(standby), 90 * MB);
      await cluster.settled();
    }
  }));

/** Mounts a node's data directory, a sibling or a subdirectory onto itself. */
async function makeMountPoint(node: PgNode, path: string): Promise<AsyncDisposable> {
  await runTool(["mount", "--bind", path, path]);
  return {
    async [Symbol.asyncDispose](): Promise<void> {
      // A clone may have renamed the mount point's parent.
      const mounts = parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo"));
      for (const mount of mounts.filter((mountPoint) => mountPoint.startsWith(node.dataDir))) {
        await tryTool(["umount", "--lazy", mount]);
      }
    },
  };
}

testWithMounts(
  "a discard is rejected while pg_wal is a mount point, and the data is kept",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      await using _mount = await makeMountPoint(standby, join(standby.dataDir, "pg_wal"));

      const { err } = await tryCtl(cluster, `node reinit ${standby.id} --discard --yes --timeout 20`);

      assertMatch(err.replace(/\s+/g, " "), MOUNT_POINT_IN_CLONE);
      await cluster.settled();
      assertNotMatch(standby.agent.process().output(), CLONED_TWICE);
    }),
);

testWithMounts(
  "a mounted pg_stat_tmp prevents neither the clone of a half-rewound node nor a discard",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      await standby.kill();
      await using _mount = await makeMountPoint(standby, join(standby.dataDir, "pg_stat_tmp"));

      await Deno.writeTextFile(rewindMarker(standby.dataDir), "");
      standby.restart();
      await until(() => CLONE_ENDED.exec(standby.agent.process().output()), { what: "the clone ends" });

      assertNotMatch(standby.agent.process().output(), CLONE_FAILED);
      await cluster.settled();
      await runCtl(cluster, `node reinit ${standby.id} --discard --yes --timeout 40`);
    }),
);

testWithMounts(
  "a node is cloned again after a clone has replaced data with a mounted pg_wal",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      await using _mount = await makeMountPoint(standby, join(standby.dataDir, "pg_wal"));

      await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 40`);
      await until(() => AGENT.replacedDataDeleted.exec(standby.agent.output()), { what: "the old data is deleted" });

      await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 40`);
      assertMatch(standby.agent.output(), /code=old_data_not_removed/);
    }),
);

testWithMounts(
  "a snapshot that is mounted as the staging directory is rejected before it is changed",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      const staging = `${standby.dataDir}.pgraft-new`;
      await standby.kill();
      await Deno.rename(standby.dataDir, staging);
      await using mount = await makeMountPoint(standby, staging);

      standby.restart();
      await until(() => CLONE_FAILED.exec(standby.agent.process().output()), { what: "the clone fails" });

      assertMatch(standby.agent.process().output(), MOUNT_POINT_IN_CLONE);
      assert(await pathExists(join(staging, "global/pg_control")));
      await mount[Symbol.asyncDispose]();
      await cluster.settled();
    }),
);

Deno.test("reinit --discard skips a source that has not yet created one of the primary's tablespaces", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const [cloned, lagging] = await bothStandbys(cluster);
    const location = join(primary.agent.directory, "space");
    await Deno.mkdir(location);
    await chownToNodeUser(location);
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
  }));

Deno.test("after a restore, a node of the old cluster seeds its clone with its former data", async () => {
  await using target = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...target.encryptedFlags, "backup-test-interval": "0" };
  const formerData = join(target.root, "former");
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    await untilRestorable(cluster);

    await createBigTable(cluster);
    await runBackupCtl(cluster, "create --full");
    await cluster.node(1).kill();
    await Deno.rename(cluster.node(1).dataDir, formerData);
  });

  await withRestoredCluster({ size: 1, flags }, "pgraft restore --to latest", async (cluster) => {
    await cluster.settled();
    const standby = await cluster.add(2);
    await cluster.settled();

    await standby.kill();
    await Deno.remove(standby.dataDir, { recursive: true });
    await Deno.rename(formerData, `${standby.dataDir}.pgraft-new`);
    standby.restart();

    assertGreater(await untilClonedSavingBytes(standby), 90 * MB);
    await cluster.settled();
    assertEquals(await valueOn(standby, "select count(*) from big"), "12800");
  });
});

testWithMounts(
  "a clone stops before the disk is full, names the space that it needs, and resumes when that is free",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      await using _disk = await moveToSmallDisk(standby, 2 * DISK_MB);
      await createBigTable(cluster);

      await setCloneRate(cluster, "8MB");
      await standby.kill();
      await Deno.remove(standby.dataDir, { recursive: true });
      standby.restart();
      await untilCompared(cluster, standby, 40 * MB);

      const filler = join(standby.agent.directory, "filler");

      // Leaves 50 MB free, less than the rest of the clone needs.
      await runTool([
        "sh",
        "-c",
        'fallocate -l $(($(df --output=avail -k "${0%/*}" | tail -1) - 50000))K "$0"',
        filler,
      ]);
      await untilStatusMessage(cluster, standby, INSTANCE.tooLittleSpace);

      await setCloneRate(cluster, "0");
      await Deno.remove(filler);

      assertGreater(await untilClonedSavingBytes(standby), 10 * MB);
      await cluster.settled();
    }),
);

testWithMounts(
  "a clone is intact after power losses during it and right after it",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      const { directory } = standby.agent;
      await createBigTable(cluster);
      await setCloneRate(cluster, "16MB");
      await standby.kill();
      await Deno.remove(standby.dataDir, { recursive: true });

      await Deno.rename(directory, `${directory}.before`);
      const disk = new StandDisk(directory);
      await disk.create();
      await using cleanup = new AsyncDisposableStack();
      cleanup.defer(async () => {
        await standby.kill();
        await runTool(["umount", "--lazy", directory]);
      });
      await runTool(["sh", "-ec", 'cp -a "$0.before/." "$0"; rmdir "$0/lost+found"; sync', directory]);

      // The power fails after 30 MB, after 70 MB, and once the clone is complete.
      const moments = [30, 70].map((mb) => () => untilCompared(cluster, standby, mb * MB));
      for (const untilMoment of [...moments, () => untilClonedSavingBytes(standby)]) {
        standby.restart();
        await untilMoment();
        standby.freeze();
        await disk.set("fail");
        await standby.kill();
        await disk.set("ok");
      }
      standby.restart();

      const { primary } = await cluster.settled();
      assertNotMatch(standby.agent.process().output(), AGENT.cloning);
      assertEquals(
        await valueOn(standby, "select count(*) from big"),
        await valueOn(primary, "select count(*) from big"),
      );
      await runCtl(cluster, `node stop ${standby.id} --yes`);
      await runTool([findProgram("pg_checksums"), "--check", standby.dataDir]);
    }),
);

Deno.test("a node that becomes the primary deletes its interrupted clone", () =>
  withPgCluster({}, async (cluster) => {
    const [standby] = await bothStandbys(cluster);
    const staging = `${standby.dataDir}.pgraft-new`;
    await runTool(["cp", "-a", standby.dataDir, staging]);
    await runCtl(cluster, `switchover ${standby.id} --yes`);
    await until(async () => !await pathExists(staging) || null, { what: "the staging directory is deleted" });
  }));

testWithMounts(
  "R4: standbys whose disks are full are rebuilt by the command that status names",
  () =>
    withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standbys = await bothStandbys(cluster);
      const [first, second] = standbys;
      await using _firstDisk = await moveToSmallDisk(first);
      await using _secondDisk = await moveToSmallDisk(second);

      await underLoad(cluster, async ({ ledger, before: { primary, epoch } }) => {
        await primary.query(
          `begin; create table big as select repeat('x', 1000) from generate_series(1, ${DISK_MB * 700}); rollback`,
          LONG_STATEMENT_MS,
        );
        for (const node of standbys) {
          await untilState(cluster, node, /failed|running/);
          await fillDisk(join(node.agent.directory, "filler"));
        }

        // A server may also survive, and only lose its WAL receiver.
        if (first.postmaster()) first.killPostmaster();
        await untilState(cluster, first, /failed/);
        await untilBlockShows(
          primary,
          docBlock("docs/runbooks/disk-failures.md#full-diagnose"),
          /node reinit \S+ --discard/,
        );

        for (const { id } of standbys) {
          const command = await until(
            async () => new RegExp(`node reinit \\S*${id} --discard`).exec((await tryCtl(cluster, "status")).out),
            { what: "status names the command" },
          );
          await runCtl(cluster, `${command} --yes`);
          await ledger.untilAcknowledged(ROWS);
        }

        await cluster.settled();
        await untilBlockShowsRecovery(cluster, docBlock("docs/runbooks/disk-failures.md#full-verify"));

        // An agent crashes after it has set the old data directory aside, but before it has deleted any of it.
        const [crashed] = standbys;
        await crashed.kill();
        await Deno.rename(crashed.dataDir, `${crashed.dataDir}.pgraft-dropped`);
        await fillDisk(`${crashed.dataDir}.pgraft-dropped/filler`);
        crashed.restart();
        await untilLogged(crashed, AGENT.cloned);
        assertEquals((await cluster.settled()).epoch, epoch);
      }, "light");
    }),
);

testUnderLoad(
  "R29: a clone falls back to the primary when its source has a corrupt page",
  { flags: LONG_TIMEOUT_FLAGS },
  async ({ cluster, before: { primary } }) => {
    const [cloned, damaged] = await bothStandbys(cluster);
    await runCtl(cluster, `node tags ${damaged.id} clonefrom=true`);

    await primary.query("create table cold with (autovacuum_enabled = off) as select generate_series(1, 1000)");
    await primary.query("checkpoint");
    const path = join(damaged.dataDir, await valueOn(primary, "select pg_relation_filepath('cold')"));
    const lsn = await valueOn(primary, "select pg_current_wal_lsn()");
    await until(async () => await valueOn(damaged, `select pg_last_wal_replay_lsn() >= '${lsn}'`) === "t" || null, {
      what: "the standby has replayed the checkpoint",
    });
    await damaged.query("checkpoint");

    // Overwrites 100 bytes in the middle of the table's first page.
    await Deno.writeFile(path, (await Deno.readFile(path)).fill(0xff, 4000, 4100));

    await runCtl(cluster, `node reinit ${cloned.id} --yes --timeout 40`);

    assertMatch(cloned.agent.output(), clonedAfterChecksumErrorMessage(primary.id));
    await cluster.settled();
  },
);

Deno.test("a standby that keeps crashing late in WAL replay is reported until it is reinitialized", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const [standby] = await bothStandbys(cluster);
    await primary.query("create database other", LONG_STATEMENT_MS);
    const oid = await valueOn(primary, "select oid from pg_database where datname = 'other'");
    await until(() => valueOn(standby, `select 1 from pg_database where oid = ${oid}`).then((row) => row || null), {
      what: "the standby has the database",
    });
    // Otherwise each start of PostgreSQL 14 copies the database again, and fails early for that reason.
    await standby.query("checkpoint", LONG_STATEMENT_MS);

    // The standby replays a long backlog, and then fails to create a table in the read-only directory.
    await Deno.chmod(join(standby.dataDir, "base", oid), 0o500);
    const startup = await freezeProcessByTitle(standby, /: startup /);
    await primary.query("create table backlog as select generate_series(1, 2000000)", LONG_STATEMENT_MS);
    using session = await primary.connect("other");
    await session.query("create table fatal ()");
    sendSignal(startup, "SIGCONT");

    await untilStatusMessage(cluster, standby, /Permission denied[^]*node reinit/);
    await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 60`);
    await cluster.settled();
  }));

testWithMounts(
  "R29: restart retries a standby that keeps crashing and cannot be cloned",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const { primary } = await cluster.settled();
      const standby = present((await cluster.standbys())[0], "a standby");
      // The node may not remove what root has put there, so each clone fails.
      await Deno.mkdir(`${standby.dataDir}.pgraft-new/kept/kept`, { recursive: true });
      const location = join(cluster.root, "space");
      const makeLocation = (): Promise<void> => Deno.mkdir(location).then(() => chownToNodeUser(location));

      // The standby crashes when it replays the creation of a tablespace whose location no longer exists.
      await runCtl(cluster, `node stop ${standby.id} --yes`);
      await makeLocation();
      await primary.query("create table filler as select generate_series(1, 1500000)", LONG_STATEMENT_MS);
      await primary.query(`create tablespace gone location '${location}'`);
      await primary.query("drop tablespace gone");
      await Deno.remove(location, { recursive: true });

      await tryCtl(cluster, `node start ${standby.id} --timeout 1`);
      await untilStatusMessage(cluster, standby, /keeps failing/);
      await post(standby, `/v1/nodes/${standby.id}/reinit`, {});
      await untilLogged(standby, CLONE_FAILED);

      await makeLocation();
      await runCtl(cluster, `restart ${standby.id} --yes --timeout 30`);

      await cluster.settled();
      assertNotMatch(standby.agent.process().output(), CLONED_TWICE);
    }),
);

Deno.test("R29: a standby with wrong permissions is reported, and rejoins without a clone", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const [standby] = await bothStandbys(cluster);
    for (
      const [path, mode, error] of [
        [standby.dataDir, 0o777, /invalid permissions[^]*node reinit/],
        [join(standby.dataDir, "global"), 0, UNREADABLE],
        [standby.dataDir, 0, UNREADABLE],
      ] as const
    ) {
      const logOffset = standby.agent.output().length;

      await Deno.chmod(path, mode);
      standby.killPostmaster();
      await untilStatusMessage(cluster, standby, error);
      assertMatch((await tryCtl(cluster, "status")).out.replace(/\s+/g, " "), error);

      await Deno.chmod(path, 0o700);
      await cluster.settled();
      assertNotMatch(standby.agent.output().slice(logOffset), AGENT.cloning);
    }
  }));

Deno.test("R29: a standby that stops and becomes unreadable between two observations keeps reporting", () =>
  withPgCluster({ flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const [standby] = await bothStandbys(cluster);

    // The agent is frozen, so that it finds both faults at once.
    standby.freeze();
    for (const pid of standby.processes()) sendSignal(pid, "SIGKILL");
    await standby.stopped();
    await Deno.chmod(standby.dataDir, 0);
    standby.thaw();

    await untilStatusMessage(cluster, standby, UNREADABLE);
    await Deno.chmod(standby.dataDir, 0o700);
    await cluster.settled();
  }));

Deno.test("R21: reinit replaces a standby that fails to start while the promoted primary waits for it", () =>
  withPgCluster(
    { size: 2, witness: true, flags: { ...LONG_TIMEOUT_FLAGS, "cluster-synchronous-mode": "strict" } },
    async (cluster) => {
      const { primary, epoch } = await cluster.settled();
      const standby = present((await cluster.standbys())[0], "a standby");

      await Deno.remove(join(standby.dataDir, "pg_notify"));
      standby.killPostmaster();
      await untilStatusMessage(cluster, standby, /pg_notify[^]*node reinit/);

      primary.killPostmaster();
      await untilLogged(primary, /code=promotion_completed[^]*code=promotion_completed/);

      await runCtl(cluster, `node reinit ${standby.id} --yes --timeout 60`);

      await cluster.untilWritable(epoch);
    },
  ));

testWithMounts(
  "a discard that is killed right after its rename still frees a full disk",
  () =>
    withPgCluster({ size: 2, witness: true, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
      const standby = present((await cluster.standbys())[0], "a standby");
      await using _disk = await moveToSmallDisk(standby);
      await cluster.settled();

      await standby.kill();
      await Deno.rename(standby.dataDir, `${standby.dataDir}.pgraft-new`);
      await fillDisk(`${standby.dataDir}.pgraft-new/pg_wal/filler`);

      standby.restart();
      await untilLogged(standby, AGENT.cloned);
    }),
);
