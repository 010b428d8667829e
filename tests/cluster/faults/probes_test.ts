/**
 * Tests the detection of a primary that runs but cannot work: hung disks, system errors and hung walsenders.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { listNames, nullIfMissing, present, sendSignal } from "../../../base/mod.ts";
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
  valueOn,
} from "../../kits/postgres/fault_test_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { readOrEmpty } from "../../kits/postgres/processes.ts";
import { type FaultUnderLoad, underLoad } from "../../kits/postgres/scenario_kit.ts";
import { runTool } from "../../kits/programs.ts";

const testWithMounts = CAN_MOUNT ? Deno.test : Deno.test.ignore;

/** The standby stalls this much earlier than the disk, so that its `failover_timeout` expires before the primary's. */
const STANDBY_LEAD_MS = 3000;

/** A file system that can be frozen. */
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

/** Freezes the file system at `disk` until another node has become the primary. */
async function assertFailoverWhileFrozen(
  { cluster, before }: Pick<FaultUnderLoad, "cluster" | "before">,
  disk: string,
): Promise<void> {
  await runTool(["fsfreeze", "--freeze", disk]);
  try {
    await untilFailover(cluster, before.epoch);
  } finally {
    await runTool(["fsfreeze", "--unfreeze", disk]);
  }
}

testWithMounts(
  "R9: a primary whose data disk hangs is replaced, with its WAL and pgraft's files elsewhere",
  async () => {
    await using disk = await mountExt4();
    await using walDisk = await mountDisk(512);
    const flags = { "postgresql-data-dir": join(disk.path, "pg"), "postgresql-wal-dir": walDisk.path };
    await withPgCluster(
      { flagsOf: (id) => id === 1 ? flags : {} },
      (cluster) =>
        underLoad(cluster, async (scenario) => {
          assertEquals(scenario.before.primary.id, 1);
          await assertFailoverWhileFrozen(scenario, disk.path);
        }, "light"),
    );
  },
);

testWithMounts(
  "R6: of two database nodes, a primary whose WAL disk hangs is replaced, although its standby lags",
  async () => {
    await using disk = await mountExt4();
    const flags = { "postgresql-wal-dir": disk.path };
    await withPgCluster({ size: 2, witness: true, flagsOf: (id) => id === 1 ? flags : {} }, async (cluster) => {
      const before = await cluster.settled();
      assertEquals(before.primary.id, 1);
      using session = await before.primary.connect();

      // A hung disk also blocks reads, which a frozen file system allows.
      await freezeProcessByTitle(before.primary, /: walsender/);
      await session.query("set synchronous_commit = local; create table unsent ()");
      await setTimeout(STANDBY_LEAD_MS);

      await assertFailoverWhileFrozen({ cluster, before }, disk.path);
      assertEquals((await cluster.untilWritable(before.epoch)).primary.id, 2);
    });
  },
);

testWithMounts(
  "R9: a primary whose data disk becomes read-only is replaced, with its WAL and pgraft's files elsewhere",
  async () => {
    await using disk = await mountExt4();
    await using walDisk = await mountDisk(512);
    const flags = { "postgresql-data-dir": join(disk.path, "pg"), "postgresql-wal-dir": walDisk.path };
    await withPgCluster({ flagsOf: (id) => id === 1 ? flags : {} }, async (cluster) => {
      const { primary, epoch } = await cluster.settled();
      assertEquals(primary.id, 1);

      // An injected error makes ext4 remount itself read-only.
      const mount = readOrEmpty("/proc/self/mounts").split("\n").find((line) => line.includes(disk.path));
      const device = present(/^\/dev\/(\w+)/.exec(mount ?? "")?.[1], "the loop device");
      await Deno.writeTextFile(`/sys/fs/ext4/${device}/trigger_fs_error`, "test");

      await untilFailover(cluster, epoch);
      const [record] = await cluster.history();
      assertEquals(record?.reason, "system_error");
    });
  },
);

/** Deletes a server's POSIX shared memory, as systemd-logind's RemoveIPC does. New sessions then fail with 58P01. */
async function removePosixMemory(node: PgNode): Promise<void> {
  const maps = node.processes().map((pid) => readOrEmpty(`/proc/${pid}/maps`));
  const files = new Set(maps.join("\n").match(/\/dev\/shm\/PostgreSQL\.\d+$/gm));
  assert(files.size > 0);
  for (const file of files) await Deno.remove(file);
}

const POSIX_MEMORY = { parameters: { dynamic_shared_memory_type: "posix" } };

testUnderLoad(
  "R9: a primary that fails every login with a system error is replaced by a healthy standby",
  POSIX_MEMORY,
  async ({ cluster, before }) => {
    await removePosixMemory(before.primary);

    assert(await untilFailover(cluster, before.epoch) !== before.primary);
    assertEquals((await cluster.history())[0]?.reason, "system_error");
  },
);

Deno.test("R9: a system error on all nodes causes no failover, even when a standby's agent restarts", () =>
  withPgCluster({}, async (cluster) => {
    const before = await cluster.settled();
    const [standby] = await bothStandbys(cluster);
    using session = await before.primary.connect();

    // With a limit of one process, no postmaster can fork a backend.
    for (const node of cluster.nodes) await limitProcesses(node, "1");
    assertMatch(await untilFinding(cluster, /^failover_deferred$/), /could not fork.*no standby can be promoted/);
    const { out } = await tryCtl(cluster, "status");
    assertMatch(out, /system error/);
    assertNotMatch(out, /hba/);

    await standby.killAgent();
    standby.restart();
    await session.query("select pg_sleep(10); create table survived ()", LONG_STATEMENT_MS);

    for (const node of [before.primary, ...await cluster.standbys()]) await limitProcesses(node, "4000");
    assertEquals((await cluster.untilWritable()).epoch, before.epoch);
  }));

for (const isPrimaryLost of [false, true]) {
  Deno.test(`R9: standbys without their shared memory restart, and replace a ${isPrimaryLost ? "lost" : "broken"} primary`, () =>
    withPgCluster(POSIX_MEMORY, async (cluster) => {
      const { primary, epoch } = await cluster.settled();
      const standbys = await bothStandbys(cluster);

      for (const node of cluster.nodes) await removePosixMemory(node);
      for (const standby of standbys) await untilStatusMessage(cluster, standby, /58P01/);

      if (isPrimaryLost) await primary.kill();
      const next = await untilFailover(cluster, epoch);
      await next.query("create table recovered ()");
      assertEquals((await cluster.untilWritable()).epoch, epoch + 1);
    }));
}

Deno.test("R32: a switchover succeeds although the primary fails every login", () =>
  withPgCluster({ ...POSIX_MEMORY, flags: { "cluster-failover-timeout": "5min" } }, async (cluster) => {
    const { primary } = await cluster.settled();
    await removePosixMemory(primary);
    await until(async () => /58P01/.test((await cluster.view()).service?.text ?? "") || null, {
      what: "status shows the system error",
    });

    await runCtl(cluster, "switchover --yes");
    assert((await cluster.settled()).primary !== primary);
  }));

Deno.test("a deleted socket is restored without a restart, also after PostgreSQL has created a new one", () =>
  withPgCluster({ size: 1 }, async (cluster) => {
    const { primary } = await cluster.settled();
    const directory = join(primary.agent.directory, "run");
    const socket = join(directory, `.s.PGSQL.${primary.port}`);
    const inodeOf = async (path: string): Promise<unknown> => (await nullIfMissing(Deno.stat(path)))?.ino;

    for (const round of [1, 2]) {
      const inode = await inodeOf(socket);
      await until(async () => await inodeOf(join(directory, "spare_socket")) === inode || null, {
        what: "the socket has a hard link",
      });

      await Deno.remove(socket);
      await until(async () => await inodeOf(socket) === inode || null, { what: `socket ${round} is restored` });
      await primary.queryLocally("select 1");
      await runCtl(cluster, "restart --in-place --yes");
    }
  }));

Deno.test("R9: repeatedly terminating the agent's sessions causes no failover", () =>
  withPgCluster({}, async (cluster) => {
    const before = await cluster.settled();

    await valueOn(
      before.primary,
      `do $$ begin
      while clock_timestamp() < now() + interval '15 s' loop
        perform pg_stat_clear_snapshot();
        perform pg_terminate_backend(pid) from pg_stat_activity
          where backend_type = 'client backend' and pid <> pg_backend_pid();
      end loop;
    end $$`,
    );

    assertEquals(await cluster.settled(), before);
  }));

testUnderLoad("R40: a primary whose walsenders hang is replaced", {}, async ({ cluster, before }) => {
  const { rows } = await before.primary.query("select pid from pg_stat_replication");
  for (const [pid] of rows) sendSignal(Number(pid), "SIGSTOP");

  await untilFailover(cluster, before.epoch);
  assertEquals((await cluster.history())[0]?.reason, "unreachable");
});

testWithMounts("R9: a primary whose tablespace hangs is replaced", async () => {
  await using disk = await mountExt4();
  await withPgCluster({}, (cluster) =>
    underLoad(cluster, async (scenario) => {
      // The servers share a machine, so only the primary gets the link.
      const link = join(scenario.before.primary.dataDir, "pg_tblspc/99999");
      await Deno.symlink(disk.path, link);
      await assertFailoverWhileFrozen(scenario, disk.path);
      await Deno.remove(link);
    }, "light"));
});

/** Sets the postmaster's soft limit on processes. With "1" it cannot fork, and "4000" lifts the restriction. */
function limitProcesses(node: PgNode, soft: string): Promise<string> {
  const { uid } = Deno.statSync(node.dataDir);
  const limit = ["prlimit", `--pid=${present(node.postmaster(), "a postmaster")}`, `--nproc=${soft}:`];
  return Deno.uid() === 0
    ? runTool(["setpriv", `--reuid=${uid}`, `--regid=${Deno.statSync(node.dataDir).gid}`, "--clear-groups", ...limit])
    : runTool(["env", ...limit]);
}

testUnderLoad(
  "R9: a postmaster that cannot fork is reported on a standby, and replaced on the primary",
  {},
  async ({ cluster, ledger, before }) => {
    const [standby] = await bothStandbys(cluster);

    await limitProcesses(standby, "1");
    await untilStatusMessage(cluster, standby, /could not fork/);
    await limitProcesses(standby, "4000");

    const sinceMs = performance.now();
    await limitProcesses(before.primary, "1");
    await cluster.untilWritable(before.epoch);
    await reportDowntime(ledger, sinceMs, "a primary that can't fork");
    assertMatch(JSON.stringify(await cluster.history()), /could not fork/);
  },
);

testUnderLoad(
  "R41: a standby resumes streaming after it has received invalid WAL",
  {},
  async ({ cluster, ledger, before }) => {
    const { primary, epoch } = before;
    const [standby] = await bothStandbys(cluster);

    standby.freezePostgres();
    await ledger.untilAcknowledged(10);
    await primary.query(
      `select pg_terminate_backend(pid) from pg_stat_replication where application_name like 'pgraft\\_${standby.id}\\_%'`,
    );
    await ledger.untilAcknowledged(10);

    // The walsenders read zeros from a new file, while the server keeps writing to the one that it has open.
    const name = (await primary.query("select pg_walfile_name(pg_current_wal_lsn())")).rows[0]?.[0] ?? "";
    const wal = join(primary.dataDir, "pg_wal");
    assert((await listNames(wal)).includes(name));
    const { size } = await Deno.stat(join(wal, name));
    await Deno.rename(join(wal, name), join(wal, "aside"));
    await runTool(["truncate", "-s", String(size), join(wal, name)]);
    await chownToNodeUser(join(wal, name));

    standby.thaw();
    const logSinceDisconnect = (): string => standby.serverLog().split("terminating").at(-1) ?? "";
    await until(() => /invalid (record length|magic number)/.test(logSinceDisconnect()) || null, {
      what: "the standby has invalid WAL",
    });

    await Deno.rename(join(wal, "aside"), join(wal, name));
    await ledger.untilAcknowledged(10);
    assertEquals((await cluster.settled()).epoch, epoch);
  },
);
