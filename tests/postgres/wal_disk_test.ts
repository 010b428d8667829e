/**
 * Tests wal_dir, which puts pg_wal on another disk. Each data directory links to its own subdirectory there.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { tmpdir } from "node:os";
import { basename, dirname, join } from "node:path";
import { listNames, removeIfExists } from "../../base/mod.ts";
import {
  cloneFrom,
  cutBefore,
  following,
  type InstanceKit,
  isStreaming,
  type Link,
  STANDALONE,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { createInstance } from "../../pg/instance/instance.ts";

const ORPHANED_WAL_WARNING = /wal_directory_orphaned/;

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

Deno.test(
  "each clone has its own WAL directory, which is removed with its data directory",
  () =>
    withKitOnDisk(async (kit) => {
      const walDir = await otherDisk(kit);
      const source = await kit.primary("a");
      await source.instance.slots.setSlots(["pgraft_b"]);
      const target = await kit.make("b", { walDir });
      const { data, rejoin } = target.instance;
      const clone = (link?: Link): Promise<void> => rejoin.clone(cloneFrom(source, link));
      const sortedNames = (...paths: string[]): string[] => paths.map((path) => basename(path)).sort();

      // Neither a crashed clone nor an interrupted one leaves a WAL directory.
      await Deno.mkdir(data.staging);
      await data.walDisk.place(data.staging);
      await clone();
      const first = await walOf(data.path);
      await assertRejects(() => clone(cutBefore("end")));
      assertEquals(await listNames(walDir), sortedNames(first));

      // A replaced data directory keeps its WAL.
      await clone();
      const second = await walOf(data.path);
      assertEquals(await listNames(walDir), sortedNames(first, second));

      await target.instance.files.render(following(source, "b"));
      await target.instance.start();
      await waitUntil("it streams", () => isStreaming(target));
      await target.instance.stop("fast");

      // So does one that was moved aside, while a removed one does not.
      await data.dropOld({ kind: "scratch" });
      assertEquals(await walOf(await data.moveAside("aside")), second);
      await clone();
      await data.removeData({ kind: "scratch" });
      assertEquals(await listNames(walDir), sortedNames(second));
      await data.dropOld({ kind: "scratch" });
      assert(!ORPHANED_WAL_WARNING.test(target.log.join()));

      // If the operator deletes a data directory, its WAL is reported but not deleted.
      await removeIfExists(`${data.path}.aside`);
      await data.dropOld({ kind: "scratch" });
      assertMatch(target.log.join(), ORPHANED_WAL_WARNING);
      assertEquals(await listNames(walDir), sortedNames(second));
    }),
);

Deno.test(
  "an operator's pg_wal link stays until wal_dir is set and the server restarts, and its files are kept",
  () =>
    withKitOnDisk(async (kit) => {
      const walDir = await otherDisk(kit);
      const server = await kit.initialized("a");
      const [link, operatorsWal] = [join(server.dataDir, "pg_wal"), join(kit.root, "own")];
      await Deno.rename(link, operatorsWal);
      await Deno.symlink(operatorsWal, link);

      await server.instance.files.render(STANDALONE);
      await server.instance.start();
      assertEquals(await walOf(server.dataDir), operatorsWal);

      const instance = await createInstance({ ...server.options, walDir });
      kit.defer(() => instance.close());
      const isRestartPending = async (): Promise<boolean> =>
        (await instance.status.viewConfiguration({ timeoutMs: 60_000 })).pendingRestart.includes("wal_dir");
      assert(await isRestartPending());

      await instance.stop("fast");
      await instance.start();
      assert(!await isRestartPending());
      assertEquals(dirname(await walOf(server.dataDir)), walDir);
      assert((await listNames(operatorsWal)).length > 0);
    }),
);
