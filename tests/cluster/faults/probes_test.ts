/**
 * Tests the detection of a primary that runs but cannot work: hung disks, system errors and hung walsenders.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. A cluster has three nodes unless `size` says otherwise. Node 1 starts as the
 * primary. A witness is an extra node that only votes in Raft. An epoch is the term of one primary:
 * `untilWritable(epoch)` waits for the primary of a later one, and `settled()` until all standbys stream. A test under
 * load has clients insert rows throughout (`ledger`), and fails if an acknowledged row is lost. `before` is the primary
 * and the epoch at its start. `runCtl()` runs `pgraft ctl` and expects success, while `tryCtl()` returns any outcome.
 * The steps of a test share its cluster, and run in order until one fails.
 *
 * Most tests are about rule R9 in docs/internals/rules.md: a primary is replaced when its agent's test writes hang or
 * fail with system errors for `failover_timeout`, but only by a standby that passes the same checks. Comments cite the
 * other rules.
 *
 * @module
 */
import { assertEquals, assertGreater, assertMatch, assertNotEquals, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { nullIfMissing, present, sendSignal } from "../../../base/mod.ts";
import { CAN_MOUNT, mountDisk } from "../../kits/base/disk.ts";
import { print } from "../../kits/base/print.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import {
  bothStandbys,
  freezeProcessByTitle,
  LONG_STATEMENT_MS,
  reportDowntime,
  testUnderLoad,
  untilFinding,
  untilStatusMessage,
} from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgClusterOptions, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { readOrEmpty } from "../../kits/postgres/processes.ts";
import { underLoad } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";
import { testSteps, testStepsUnderLoad } from "../ordered_steps.ts";

const testWithMounts = CAN_MOUNT ? Deno.test : Deno.test.ignore;

/** The standby stalls this much earlier than the disk, so that its `failover_timeout` expires before the primary's. */
const STANDBY_LEAD_MS = 3000;
const WAL_DISK_MB = 512;

/** Mounts a file system that can be frozen, and that becomes read-only after an error. */
async function mountExt4(): Promise<AsyncDisposable & { readonly path: string }> {
  const root = await Deno.makeTempDir();
  const [image, path] = [join(root, "image"), join(root, "disk")];
  await Deno.mkdir(path);
  await runTool(["mkfs.ext4", "-q", image, "400M"]);
  await runTool(["mount", "-o", "loop,errors=remount-ro", image, path]);
  await chownToNodeUser(root);
  return {
    path,
    async [Symbol.asyncDispose](): Promise<void> {
      await endAllIn(path);
      await runTool(["umount", path]);
      await Deno.remove(root, { recursive: true });
    },
  };
}

/** Waits for the next primary, and prints how long that took, for information only. */
async function untilFailover(cluster: PgCluster, epoch: number): Promise<PgNode> {
  const sinceMs = performance.now();
  const { primary } = await cluster.untilWritable(epoch);
  print(`open after ${Math.round(performance.now() - sinceMs)} ms`);
  return primary;
}

/** Freezes the file system at `disk`, which blocks all writes, until a primary of a later epoch accepts writes. */
async function assertFailoverWhileFrozen(cluster: PgCluster, epoch: number, disk: string): Promise<void> {
  await runTool(["fsfreeze", "--freeze", disk]);
  try {
    await untilFailover(cluster, epoch);
  } finally {
    await runTool(["fsfreeze", "--unfreeze", disk]);
  }
}

/** Injects an error, after which ext4 remounts itself read-only. */
async function injectDiskError(disk: string): Promise<void> {
  const mount = readOrEmpty("/proc/self/mounts").split("\n").find((line) => line.includes(disk));
  const device = present(/^\/dev\/(\w+)/.exec(mount ?? "")?.[1], "the loop device");
  await Deno.writeTextFile(`/sys/fs/ext4/${device}/trigger_fs_error`, "test");
}

async function reasonOfLastFailover(cluster: PgCluster): Promise<unknown> {
  const [latest] = await cluster.history();
  return latest?.reason;
}

/** Returns the cluster option that gives flags to node 1 only. */
function onNode1(flags: Record<string, string>): PgClusterOptions {
  return { flagsOf: (id) => id === 1 ? flags : {} };
}

/** Runs a function on a cluster whose primary has only its data directory on `disk`, and its WAL on another. */
async function withPrimaryDataDisk(run: (cluster: PgCluster, disk: string) => Promise<void>): Promise<void> {
  await using disk = await mountExt4();
  await using walDisk = await mountDisk(WAL_DISK_MB);
  const options = onNode1({ "postgresql-data-dir": join(disk.path, "pg"), "postgresql-wal-dir": walDisk.path });
  await withPgCluster(options, (cluster) => run(cluster, disk.path));
}

testWithMounts(
  "a primary is replaced when only its data disk hangs",
  () =>
    withPrimaryDataDisk((cluster, disk) =>
      underLoad(cluster, async ({ before }) => {
        assertEquals(before.primary.id, 1);

        await assertFailoverWhileFrozen(cluster, before.epoch, disk);
      }, "light")
    ),
);

testWithMounts(
  "a primary is replaced when only its data disk becomes read-only",
  () =>
    withPrimaryDataDisk(async (cluster, disk) => {
      const { primary, epoch } = await cluster.settled();
      assertEquals(primary.id, 1);

      await injectDiskError(disk);

      await untilFailover(cluster, epoch);
      assertEquals(await reasonOfLastFailover(cluster), "system_error");
    }),
);

// Rule R6: while the primary's own writes hang, its only standby stays synchronous, so that it can take over.
testWithMounts("a primary whose WAL disk hangs is replaced, although its only standby lags", async () => {
  await using disk = await mountExt4();
  const options = { size: 2, witness: true, ...onNode1({ "postgresql-wal-dir": disk.path }) };
  await withPgCluster(options, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    assertEquals(primary.id, 1);
    using session = await primary.connect();
    // A hung disk also blocks the walsender's reads, which a frozen file system allows.
    await freezeProcessByTitle(primary, /: walsender/);
    await session.query("set synchronous_commit = local; create table unsent ()");
    await setTimeout(STANDBY_LEAD_MS);

    await assertFailoverWhileFrozen(cluster, epoch, disk.path);

    const after = await cluster.untilWritable(epoch);
    // Node 2 is the only standby.
    assertEquals(after.primary.id, 2);
  });
});

testWithMounts("a primary whose tablespace hangs is replaced", async () => {
  await using disk = await mountExt4();
  await withPgCluster({}, (cluster) =>
    underLoad(cluster, async ({ before }) => {
      // The servers share a machine, so only the primary gets a link, named by an unused OID.
      const link = join(before.primary.dataDir, "pg_tblspc/99999");
      await Deno.symlink(disk.path, link);

      await assertFailoverWhileFrozen(cluster, before.epoch, disk.path);

      await Deno.remove(link);
    }, "light"));
});

/** Deletes a server's POSIX shared memory, as systemd-logind's RemoveIPC does. New sessions then fail with 58P01. */
async function removePosixMemory(node: PgNode): Promise<void> {
  const maps = node.processes().map((pid) => readOrEmpty(`/proc/${pid}/maps`));
  const files = new Set(maps.join("\n").match(/\/dev\/shm\/PostgreSQL\.\d+$/gm));
  assertGreater(files.size, 0);
  for (const file of files) await Deno.remove(file);
}

const POSIX_MEMORY = { parameters: { dynamic_shared_memory_type: "posix" } };

/** Sets the soft limit on processes for a node's postmaster. Root may lack the capability, so its own user does it. */
async function limitProcesses(node: PgNode, limit: number): Promise<void> {
  const { uid, gid } = await Deno.stat(node.dataDir);
  const asOwner = Deno.uid() === 0 ? ["setpriv", `--reuid=${uid}`, `--regid=${gid}`, "--clear-groups"] : [];
  const pid = present(node.postmaster(), "a postmaster");
  await runTool(["env", ...asOwner, "prlimit", `--pid=${pid}`, `--nproc=${limit}:`]);
}

/** The user already has more than one process, so every fork fails. */
function forbidForks(node: PgNode): Promise<void> {
  return limitProcesses(node, 1);
}

/** The limit is arbitrary, and far above what the servers need. */
function allowForks(node: PgNode): Promise<void> {
  return limitProcesses(node, 4000);
}

testUnderLoad(
  "a primary that fails every login with a system error is replaced by a healthy standby",
  POSIX_MEMORY,
  async ({ cluster, before }) => {
    await removePosixMemory(before.primary);

    const newPrimary = await untilFailover(cluster, before.epoch);
    assertNotEquals(newPrimary.id, before.primary.id);
    assertEquals(await reasonOfLastFailover(cluster), "system_error");
  },
);

testSteps("when no postmaster can fork", {}, async (cluster, step) => {
  const before = await cluster.settled();
  const [standby] = await bothStandbys(cluster);
  using session = await before.primary.connect();
  for (const node of cluster.nodes) await forbidForks(node);

  await step("the failover is deferred, because no standby would do better", async () => {
    const finding = await untilFinding(cluster, /^failover_deferred$/);

    assertMatch(finding, /could not fork.*no standby can be promoted/);
  });

  await step("status blames a system error, not pg_hba.conf", async () => {
    const { out } = await tryCtl(cluster, "status");

    assertMatch(out, /system error/);
    assertNotMatch(out, /hba/);
  });

  await step("open sessions keep committing, even after a standby's agent restarts", async () => {
    await standby.killAgent();
    standby.restart();

    // The sleep leaves time for a wrong failover, which would end the session.
    await session.query("select pg_sleep(10); create table survived ()", LONG_STATEMENT_MS);
  });

  await step("the primary is unchanged once forks work again", async () => {
    for (const node of [before.primary, ...await cluster.standbys()]) await allowForks(node);

    const { epoch } = await cluster.untilWritable();
    assertEquals(epoch, before.epoch);
  });
});

testStepsUnderLoad("a postmaster that cannot fork", {}, async ({ cluster, ledger, before }, step) => {
  await step("is reported on a standby", async () => {
    const [standby] = await bothStandbys(cluster);

    await forbidForks(standby);

    await untilStatusMessage(cluster, standby, /could not fork/);
    await allowForks(standby);
  });

  await step("causes a failover on the primary", async () => {
    const sinceMs = performance.now();
    await forbidForks(before.primary);

    await cluster.untilWritable(before.epoch);
    await reportDowntime(ledger, sinceMs, "a primary that can't fork");
    assertMatch(JSON.stringify(await cluster.history()), /could not fork/);
  });
});

/** Deletes the shared memory of all nodes, and waits until both standbys report it. */
async function removeAllPosixMemory(cluster: PgCluster): Promise<void> {
  const standbys = await bothStandbys(cluster);
  for (const node of cluster.nodes) await removePosixMemory(node);
  // 58P01 is the SQLSTATE undefined_file.
  for (const standby of standbys) await untilStatusMessage(cluster, standby, /58P01/);
}

async function assertRecoversInOneFailover(cluster: PgCluster, epoch: number): Promise<void> {
  const newPrimary = await untilFailover(cluster, epoch);
  await newPrimary.query("create table recovered ()");
  assertEquals((await cluster.untilWritable()).epoch, epoch + 1);
}

Deno.test("standbys without their shared memory recover, to replace a primary that lacks it too", () =>
  withPgCluster(POSIX_MEMORY, async (cluster) => {
    const { epoch } = await cluster.settled();

    await removeAllPosixMemory(cluster);

    await assertRecoversInOneFailover(cluster, epoch);
  }));

Deno.test("standbys without their shared memory recover, to replace a dead primary", () =>
  withPgCluster(POSIX_MEMORY, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    await removeAllPosixMemory(cluster);

    await primary.kill();

    await assertRecoversInOneFailover(cluster, epoch);
  }));

/** No automatic failover comes before the test's own command. */
const SLOW_FAILOVER_FLAGS = { "cluster-failover-timeout": "5min" };

// Rule R32: a switchover leaves out its checkpoint if a system error keeps the agent from asking for one.
Deno.test("a switchover succeeds although the primary fails every login", () =>
  withPgCluster({ ...POSIX_MEMORY, flags: SLOW_FAILOVER_FLAGS }, async (cluster) => {
    const before = await cluster.settled();
    await removePosixMemory(before.primary);
    await until(async () => assertMatch((await cluster.view()).service?.text ?? "", /58P01/), {
      what: "status shows the system error",
    });

    await runCtl(cluster, "switchover --yes");

    const after = await cluster.settled();
    assertNotEquals(after.primary.id, before.primary.id);
  }));

async function inodeOf(path: string): Promise<unknown> {
  return (await nullIfMissing(Deno.stat(path)))?.ino;
}

/** Deletes PostgreSQL's socket, and expects the agent to restore the same inode from the hard link that it keeps. */
async function assertDeletedSocketIsRestored(node: PgNode): Promise<void> {
  const socket = join(node.agent.directory, "run", `.s.PGSQL.${node.port}`);
  const hardLink = join(node.agent.directory, "run", "spare_socket");
  const inode = await inodeOf(socket);
  await until(async () => await inodeOf(hardLink) === inode || null, { what: "the socket has a hard link" });

  await Deno.remove(socket);

  await until(async () => await inodeOf(socket) === inode || null, { what: "the socket is restored" });
  await node.queryLocally("select 1");
}

testSteps("a deleted socket", { size: 1 }, async (cluster, step) => {
  const { primary } = await cluster.settled();

  await step("is restored without a restart", () => assertDeletedSocketIsRestored(primary));

  await step("is also restored after a restart has created a new one", async () => {
    await runCtl(cluster, "restart --in-place --yes");

    await assertDeletedSocketIsRestored(primary);
  });

  await step("does not prevent a later restart", () => runCtl(cluster, "restart --in-place --yes"));
});

/** Terminates all other sessions for 15 s, which is longer than the default `failover_timeout` of 10 s. */
const KEEP_TERMINATING_SESSIONS = `do $$ begin
  while clock_timestamp() < now() + interval '15 s' loop
    perform pg_stat_clear_snapshot();
    perform pg_terminate_backend(pid) from pg_stat_activity
      where backend_type = 'client backend' and pid <> pg_backend_pid();
  end loop;
end $$`;

Deno.test("repeatedly terminating the agent's sessions causes no failover", () =>
  withPgCluster({}, async (cluster) => {
    const before = await cluster.settled();

    await before.primary.queryLocally(KEEP_TERMINATING_SESSIONS, LONG_STATEMENT_MS);

    assertEquals(await cluster.settled(), before);
  }));

// Rule R40: a primary is replaced if too few standbys have reached it for `failover_timeout`.
testUnderLoad("a primary whose walsenders hang is replaced", {}, async ({ cluster, before }) => {
  const { rows: walsenders } = await before.primary.query("select pid from pg_stat_replication");

  for (const [pid] of walsenders) sendSignal(Number(pid), "SIGSTOP");

  await untilFailover(cluster, before.epoch);
  assertEquals(await reasonOfLastFailover(cluster), "unreachable");
});

/**
 * Makes new walsenders read zeros in place of the current segment, while the server keeps writing to the file that it
 * has open. Returns a function that puts the real segment back.
 */
async function blankCurrentSegment(primary: PgNode): Promise<() => Promise<void>> {
  const { rows } = await primary.query("select pg_walfile_name(pg_current_wal_lsn())");
  const segment = join(primary.dataDir, "pg_wal", present(rows[0]?.[0], "a segment"));
  const aside = join(primary.dataDir, "pg_wal", "aside");
  const { size } = await Deno.stat(segment);
  await Deno.rename(segment, aside);
  await runTool(["truncate", "-s", String(size), segment]);
  await chownToNodeUser(segment);
  return () => Deno.rename(aside, segment);
}

async function terminateStreamTo({ id }: PgNode, primary: PgNode): Promise<void> {
  await primary.query(
    `select pg_terminate_backend(pid) from pg_stat_replication where application_name like 'pgraft\\_${id}\\_%'`,
  );
}

/** Waits until a standby has logged invalid WAL since its stream was terminated. */
async function untilInvalidWalLogged(standby: PgNode): Promise<void> {
  await until(() => {
    const logSinceDisconnect = standby.serverLog().split("terminating").at(-1) ?? "";
    assertMatch(logSinceDisconnect, /invalid (record length|magic number)/);
  }, { what: "the standby has invalid WAL" });
}

// Rule R41: PostgreSQL never asks for such WAL again, so the agent restarts the standby.
testUnderLoad("a standby resumes streaming after it has received invalid WAL", {}, async (scenario) => {
  const { cluster, ledger, before: { primary, epoch } } = scenario;
  const [standby] = await bothStandbys(cluster);
  const someRows = 10;
  // The standby falls behind, and will ask a new walsender for what it has missed.
  standby.freezePostgres();
  await ledger.untilAcknowledged(someRows);
  await terminateStreamTo(standby, primary);
  await ledger.untilAcknowledged(someRows);
  const restoreSegment = await blankCurrentSegment(primary);
  standby.thaw();
  await untilInvalidWalLogged(standby);

  await restoreSegment();

  await ledger.untilAcknowledged(someRows);
  const after = await cluster.settled();
  assertEquals(after.epoch, epoch);
});
