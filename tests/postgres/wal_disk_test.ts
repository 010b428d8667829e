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
  untilInstance,
  withKit,
} from "../kits/pg/instance/instance_kit.ts";
import { createInstance } from "../../pg/instance/instance.ts";

const WAL_DIRECTORY_SHARED = /wal_directory_orphaned/;

/** The runner may have put TMPDIR in /dev/shm, which these tests use as the WAL disk. */
function withKitOnDisk(test: (kit: InstanceKit) => Promise<void>): Promise<void> {
  return withKit(test, tmpdir().startsWith("/dev/shm/") ? "/tmp" : tmpdir());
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
  "each clone has its own WAL directory, which goes with it",
  () =>
    withKitOnDisk(async (kit) => {
      const walDir = await otherDisk(kit);
      const source = await kit.primary("a");
      await source.instance.slots.setSlots(["pgraft_b"]);
      const copy = await kit.make("b", { walDir });
      const { data, rejoin } = copy.instance;
      const clone = (link?: Link): Promise<void> => rejoin.clone(cloneFrom(source, link));
      const names = (...paths: string[]): string[] => paths.map((path) => basename(path)).sort();

      // What a crash in the middle of a clone leaves.
      await Deno.mkdir(data.staging);
      await data.walDisk.place(data.staging);
      await clone();
      const first = await walOf(data.path);
      await assertRejects(() => clone(cutBefore("end")));
      assertEquals(await listNames(walDir), names(first));
      await clone();
      const second = await walOf(data.path);
      assertEquals(await listNames(walDir), names(first, second));
      await copy.instance.files.render(following(source, "b"));
      await copy.instance.start();
      await untilInstance("it streams", () => isStreaming(copy));
      await copy.instance.stop("fast");
      await data.dropOld({ kind: "scratch" });
      assertEquals(await walOf(await data.moveAside("aside")), second);
      await clone();
      await data.removeData({ kind: "scratch" });
      assertEquals(await listNames(walDir), names(second));
      await data.dropOld({ kind: "scratch" });
      assert(!WAL_DIRECTORY_SHARED.test(copy.log.join()));
      await removeIfExists(`${data.path}.aside`);
      await data.dropOld({ kind: "scratch" });
      assertMatch(copy.log.join(), WAL_DIRECTORY_SHARED);
      assertEquals(await listNames(walDir), names(second));
    }),
);

Deno.test(
  "the operator's own link stays until wal_dir leads elsewhere, and its files are not removed",
  () =>
    withKitOnDisk(async (kit) => {
      const walDir = await otherDisk(kit);
      const made = await kit.initialized("a");
      const [link, own] = [join(made.dataDir, "pg_wal"), join(kit.root, "own")];
      await Deno.rename(link, own);
      await Deno.symlink(own, link);
      await made.instance.files.render(STANDALONE);
      await made.instance.start();
      assertEquals(await walOf(made.dataDir), own);

      const instance = await createInstance({ ...made.options, walDir });
      kit.defer(() => instance.close());
      const pending = async (): Promise<boolean> =>
        (await instance.status.viewConfiguration({ timeoutMs: 60_000 })).pendingRestart.includes("wal_dir");
      assert(await pending());
      await instance.stop("fast");
      await instance.start();
      assert(!await pending());
      assertEquals(dirname(await walOf(made.dataDir)), walDir);
      assert((await listNames(own)).length > 0);
    }),
);
