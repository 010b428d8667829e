/**
 * Tests the setting wal_dir, which puts pg_wal on another disk. Each data directory links to its own subdirectory
 * there.
 *
 * A clone is built in a staging directory, and keeps the data directory that it replaces until `dropOld()`. The steps
 * of a test share its servers, and run in order.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertNotMatch, assertRejects } from "@std/assert";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { listNames, removeIfExists } from "../../base/mod.ts";
import {
  cloneFrom,
  cutBefore,
  following,
  type InstanceKit,
  isStreaming,
  STANDALONE,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { createInstance, type Instance } from "../../pg/instance/mod.ts";

const ORPHANED_WAL_WARNING = /wal_directory_orphaned/;
/** The reason why a test may destroy data. */
const SCRATCH = { kind: "scratch" } as const;

/** The runner may have put TMPDIR in /dev/shm, which these tests use as the WAL disk. */
function withKitOnDisk(test: (kit: InstanceKit) => Promise<void>): Promise<void> {
  return withInstances(test, tmpdir().startsWith("/dev/shm/") ? "/tmp" : tmpdir());
}

/** A directory on another mount than the kit's, which needs no root. */
async function otherDisk(kit: InstanceKit): Promise<string> {
  const disk = await Deno.makeTempDir({ dir: "/dev/shm" });
  kit.defer(() => removeIfExists(disk));
  return disk;
}

function walOf(dataDir: string): Promise<string> {
  return Deno.realPath(join(dataDir, "pg_wal"));
}

/** Asserts that a directory has exactly these entries, which are given as paths. */
async function assertHasOnly(directory: string, paths: readonly string[]): Promise<void> {
  assertEquals(await listNames(directory), paths.map((path) => basename(path)).sort());
}

Deno.test("the WAL directories of repeated clones", (t) =>
  withKitOnDisk(async (kit) => {
    const walDir = await otherDisk(kit);
    const source = await kit.primary("a");
    await source.instance.slots.setSlots(["pgraft_b"]);
    const target = await kit.make("b", { walDir });
    const { data, rejoin } = target.instance;

    await t.step("a clone leaves no WAL directory of a crashed clone", async () => {
      // A crashed clone leaves its staging directory, and a WAL directory that was made for it.
      await Deno.mkdir(data.staging);
      await data.walDisk.place(data.staging);

      await rejoin.clone(cloneFrom(source));

      await assertHasOnly(walDir, [await walOf(data.path)]);
    });
    const firstWal = await walOf(data.path);

    await t.step("an interrupted clone leaves no WAL directory", async () => {
      // The stream from the source breaks just before its last frame.
      await assertRejects(() => rejoin.clone(cloneFrom(source, cutBefore("end"))));

      await assertHasOnly(walDir, [firstWal]);
    });

    await t.step("a replaced data directory keeps its WAL", async () => {
      await rejoin.clone(cloneFrom(source));

      await assertHasOnly(walDir, [firstWal, await walOf(data.path)]);
    });
    const secondWal = await walOf(data.path);

    await t.step("the second clone can stream", async () => {
      await target.instance.files.render(following(source, "b"));

      await target.instance.start();

      await waitUntil("it streams", () => isStreaming(target));
    });

    await t.step("a data directory that is moved aside keeps its WAL", async () => {
      await target.instance.stop("fast");
      await data.dropOld(SCRATCH);

      // This renames the data directory by appending `.aside`.
      const movedPath = await data.moveAside("aside");

      assertEquals(await walOf(movedPath), secondWal);
    });

    await t.step("a removed data directory takes its WAL with it", async () => {
      await rejoin.clone(cloneFrom(source));

      await data.removeData(SCRATCH);

      // The third clone's WAL is gone. What remains belongs to the directory that was moved aside.
      await assertHasOnly(walDir, [secondWal]);
    });

    // dropOld() also looks for WAL directories that no data directory links to.
    await t.step("the WAL of the directory that was moved aside is not reported as orphaned", async () => {
      await data.dropOld(SCRATCH);

      assertNotMatch(target.log.join(), ORPHANED_WAL_WARNING);
    });

    await t.step("once the operator deletes that directory, its WAL is reported but not deleted", async () => {
      await removeIfExists(`${data.path}.aside`);

      await data.dropOld(SCRATCH);

      assertMatch(target.log.join(), ORPHANED_WAL_WARNING);
      await assertHasOnly(walDir, [secondWal]);
    });
  }));

async function pendingRestartOf(instance: Instance): Promise<readonly string[]> {
  return (await instance.status.viewConfiguration({ timeoutMs: 60_000 })).pendingRestart;
}

Deno.test("a pg_wal that the operator has linked elsewhere", (t) =>
  withKitOnDisk(async (kit) => {
    const walDir = await otherDisk(kit);
    const server = await kit.initialized("a");
    const operatorsWal = join(kit.root, "own");
    await Deno.rename(join(server.dataDir, "pg_wal"), operatorsWal);
    await Deno.symlink(operatorsWal, join(server.dataDir, "pg_wal"));

    await t.step("stays in use without wal_dir", async () => {
      await server.instance.files.render(STANDALONE);
      await server.instance.start();

      assertEquals(await walOf(server.dataDir), operatorsWal);
    });

    // pgraft is restarted with wal_dir, while PostgreSQL keeps running.
    const instance = await createInstance({ ...server.options, walDir });
    kit.defer(() => instance.close());

    await t.step("makes a new wal_dir wait for a restart", async () => {
      assert((await pendingRestartOf(instance)).includes("wal_dir"));
    });

    await t.step("moves to wal_dir at the restart", async () => {
      await instance.stop("fast");
      await instance.start();

      assertEquals(dirname(await walOf(server.dataDir)), walDir);
      assert(!(await pendingRestartOf(instance)).includes("wal_dir"));
    });

    await t.step("leaves its files in the operator's directory", async () => {
      assertNotEquals(await listNames(operatorsWal), []);
    });
  }));
