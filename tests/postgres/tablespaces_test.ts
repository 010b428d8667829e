/**
 * Tests clones of servers with tablespaces. All servers share one host, so a clone finds the source's location in use
 * and takes a subdirectory `pgraft-<hex>` of it. `data.recycle()` discards a data directory but keeps its files for the
 * next clone, and `data.dropOld()` deletes the directory that a clone has replaced.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import {
  cloneFrom,
  cutBefore,
  firstCloneFrom,
  following,
  hasReplayedAll,
  type InstanceKit,
  isStreaming,
  type Link,
  LOGIN,
  PROGRAMS,
  readRows,
  rewriting,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { tablespaceLocations } from "../../pg/instance/host/tablespaces.ts";
import { runTool } from "../kits/programs.ts";
import { INSTANCE } from "../wording/patterns/instance.ts";

const TABLESPACE_CREATED = /A tablespace was created/;

/** Starts a primary with the row 7 in a tablespace, and returns that tablespace's location. */
async function primaryWithTablespace(kit: InstanceKit): Promise<{ source: TestInstance; location: string }> {
  const source = await kit.primary("a");
  const location = join(kit.root, "space");
  await Deno.mkdir(location);
  await source.instance.query(`create tablespace space location '${location}'`);
  await source.instance.query("create table public.t (id int) tablespace space");
  await source.instance.query("insert into public.t values (7)");
  await source.instance.slots.setSlots(["pgraft_b"]);
  return { source, location };
}

async function namesIn(path: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(path))).map(({ name }) => name).sort();
}

async function startStreaming(standby: TestInstance, source: TestInstance): Promise<void> {
  await standby.instance.files.render(following(source, "b"));
  await standby.instance.start();
  await waitUntil("the standby streams", () => isStreaming(standby));
  await waitUntil("the standby has caught up", () => hasReplayedAll(standby, source));
}

Deno.test(
  "listNonEmptyUnlogged() finds the files in a tablespace, and ignores other versions and lost+found",
  () =>
    withInstances(async (kit) => {
      const { source: { instance }, location } = await primaryWithTablespace(kit);
      await instance.query("create unlogged table public.u tablespace space as select 1");
      const [row] = await instance.query<{ path: string }>(
        "select pg_catalog.pg_relation_filepath('public.u') as path",
      );
      await instance.stop("fast");

      const formerVersion = join(location, "PG_13_202007201", "5");
      await Deno.mkdir(formerVersion, { recursive: true });
      await Deno.writeTextFile(join(formerVersion, "99_init"), "");
      await Deno.writeTextFile(join(formerVersion, "99"), "rows");
      await Deno.mkdir(join(location, "lost+found"), { mode: 0o000 });

      try {
        const databaseAndFile = row?.path.split("/").slice(-2).join("/");
        assertEquals(await instance.data.listNonEmptyUnlogged(), [databaseAndFile]);
      } finally {
        await Deno.remove(join(location, "lost+found"));
      }
    }),
);

Deno.test(
  "a member is cloned repeatedly with its tablespaces, although their locations are in use",
  () =>
    withInstances(async (kit) => {
      const { source, location } = await primaryWithTablespace(kit);
      const before = await namesIn(location);
      const target = await kit.make("b");

      // The first clone takes a subdirectory of the source's location.
      await target.instance.rejoin.clone(cloneFrom(source));
      const [first = ""] = await tablespaceLocations(target.dataDir);
      assertMatch(first, /\/space\/pgraft-[0-9a-f]{8}$/);
      await startStreaming(target, source);
      await source.instance.query("insert into public.t values (8)");
      await waitUntil("the standby has the row", () => hasReplayedAll(target, source));
      await target.instance.stop("fast");

      // The second takes another, and the first stays until the old data is dropped.
      await target.instance.rejoin.clone(cloneFrom(source));
      const [second = ""] = await tablespaceLocations(target.dataDir);
      assert(second !== first && await pathExists(first));
      await startStreaming(target, source);
      await target.instance.data.dropOld({ kind: "scratch" });
      assertEquals(await pathExists(first), false);
      assertEquals(await readRows(target), [7, 8]);
      await target.instance.stop("fast");

      // An interrupted clone keeps the existing data.
      await assertRejects(() => target.instance.rejoin.clone(cloneFrom(source, cutBefore("wal"))));
      assertEquals(await tablespaceLocations(target.dataDir), [second]);
      await startStreaming(target, source);
      assertEquals(await readRows(target), [7, 8]);

      // In the end only the second subdirectory remains.
      await target.instance.data.dropOld({ kind: "clone_streams", upstream: 1 });
      const added = (await namesIn(location)).filter((name) => !before.includes(name));
      assertEquals(added.map((name) => join(location, name)), [second]);
      assertEquals(await readRows(source), [7, 8]);
    }),
);

Deno.test({
  name: "a rewind refuses to delete another node's clone inside its tablespace",
  ignore: !PROGRAMS.hasRewind,
  fn: () =>
    withInstances(async (kit) => {
      const { source } = await primaryWithTablespace(kit);
      const target = await kit.make("b");
      await target.instance.rejoin.clone(cloneFrom(source));
      await startStreaming(target, source);
      assertEquals(await readRows(target), [7]);

      await source.instance.stop("fast");
      const rewound = await source.instance.rejoin.rewind({
        reason: { kind: "scratch" },
        ...LOGIN,
        source: { host: "127.0.0.1", port: target.port },
        timeoutMs: 60_000,
      });
      assertMatch(rewound.kind === "failed" ? rewound.why : "", /would delete unrelated files in .*space$/);
    }),
});

/** A link that gives each tablespace another location, as if the source were on another host. */
function relocating(from: string, to: string): Link {
  return rewriting(({ header, data }) => {
    if (header.type !== "begin") return { header, data };
    // The length must stay, because it determines the numbers of the batches.
    assertEquals(from.length, to.length);
    return { header, data: new TextEncoder().encode(new TextDecoder().decode(data).replace(from, to)) };
  });
}

Deno.test("a clone uses a free location, and removes only its own node's unfinished clone from it", () =>
  withInstances(async (kit) => {
    const { source, location: original } = await primaryWithTablespace(kit);
    const location = join(kit.root, "other");
    const relocatedSource = cloneFrom(source, relocating(original, location));
    const target = await kit.make("b");
    const leaveUnfinishedClone = async (staging: string): Promise<void> => {
      await Deno.mkdir(join(location, "PG_9_1"), { recursive: true });
      await Deno.writeTextFile(join(location, "pgraft_unfinished_copy"), staging);
    };

    await leaveUnfinishedClone(`${target.dataDir}.pgraft-new`);
    await target.instance.rejoin.clone(relocatedSource);
    assertEquals(await tablespaceLocations(target.dataDir), [location]);
    assertEquals(await namesIn(location), await namesIn(original));
    await target.instance.files.render(STANDALONE);
    await target.instance.start();
    assertEquals(await readRows(target), [7]);
    await target.instance.stop("fast");
    await Deno.remove(location, { recursive: true });

    // An unfinished clone of another node stays, so this one takes a subdirectory.
    await leaveUnfinishedClone("/elsewhere/pg.pgraft-new");
    await target.instance.rejoin.clone(relocatedSource);
    const [ownDirectory = ""] = await tablespaceLocations(target.dataDir);
    assertMatch(ownDirectory, /\/other\/pgraft-[0-9a-f]{8}$/);
    assert((await namesIn(location)).includes("pgraft_unfinished_copy"));
  }));

Deno.test("an interrupted clone and a discarded data directory keep their tablespaces for the next clone", () =>
  withInstances(async (kit) => {
    const { source, location: original } = await primaryWithTablespace(kit);
    const location = join(kit.root, "other");
    const target = await kit.make("b");
    const { data, rejoin } = target.instance;
    const moved = relocating(original, location);
    await assertRejects(() => rejoin.clone(cloneFrom(source, (bytes) => cutBefore("end")(moved(bytes)))));
    const [version = ""] = await namesIn(original);
    using directory = await Deno.open(join(location, version));

    await rejoin.clone(cloneFrom(source, moved));
    await data.recycle({ kind: "scratch" });
    await source.instance.query("insert into public.t values (8)");
    await rejoin.clone(cloneFrom(source, moved));

    assertEquals(await tablespaceLocations(target.dataDir), [location]);
    assertEquals(await namesIn(location), [version]);
    // The same inode shows that the directory was reused.
    assertEquals((await Deno.stat(join(location, version))).ino, (await directory.stat()).ino);
    await startStreaming(target, source);
    assertEquals(await readRows(target), [7, 8]);
  }));

Deno.test("an abandoned clone leaves no files where the old data will create a tablespace", () =>
  withInstances(async (kit) => {
    const { source, location: original } = await primaryWithTablespace(kit);
    const location = join(kit.root, "other");
    const { instance: { rejoin } } = await kit.initialized("b");
    const moved = relocating(original, location);

    await assertRejects(() => rejoin.clone(cloneFrom(source, (bytes) => cutBefore("end")(moved(bytes)))));
    assertMatch((await namesIn(location)).join(), /^pgraft-[0-9a-f]{8}$/);
  }));

Deno.test("discarding a data directory keeps another major version's files in its tablespace", () =>
  withInstances(async (kit) => {
    const { source: { instance }, location } = await primaryWithTablespace(kit);
    await instance.stop("fast");
    await Deno.mkdir(join(location, "PG_9_1"));

    await instance.data.recycle({ kind: "scratch" });
    await instance.data.clearStaging();
    assert(await pathExists(join(location, "PG_9_1")));
  }));

Deno.test("a clone never writes to a tablespace that a copied directory links to", () =>
  withInstances(async (kit) => {
    const { source, location } = await primaryWithTablespace(kit);
    const target = await kit.make("b");
    await runTool(["cp", "-a", source.dataDir, target.instance.data.staging]);

    await target.instance.rejoin.clone(cloneFrom(source));
    assertNotEquals(await tablespaceLocations(target.dataDir), [location]);
    assertEquals(await readRows(source), [7]);
  }));

Deno.test(
  "a clone is refused if a database has moved to another tablespace during the copy",
  () =>
    withInstances(async (kit) => {
      const { source } = await primaryWithTablespace(kit);
      await source.instance.query("create database shop");
      const withMove = rewriting(async (frame) => {
        if (frame.header.type === "begin") await source.instance.query("alter database shop set tablespace space");
        return frame;
      });
      const target = await kit.make("b");

      await assertRejects(
        () => target.instance.rejoin.clone(cloneFrom(source, withMove)),
        Error,
        "another tablespace",
      );

      await target.instance.rejoin.clone(cloneFrom(source));
      await startStreaming(target, source);
    }),
);

for (const before of ["an interrupted clone", "discarded data"]) {
  Deno.test(`a clone onto an unmounted disk does not start with the files of ${before} once it is mounted`, () =>
    withInstances(async (kit) => {
      const { source, location: original } = await primaryWithTablespace(kit);
      const location = join(kit.root, "other");
      const moved = relocating(original, location);
      const target = await kit.make("b");
      const { data, rejoin } = target.instance;
      if (before === "discarded data") await rejoin.clone(cloneFrom(source, moved));
      else await assertRejects(() => rejoin.clone(cloneFrom(source, (bytes) => cutBefore("end")(moved(bytes)))));

      // Unmount the disk, and clone onto the empty mount point.
      await Deno.rename(location, `${location}.disk`);
      await Deno.mkdir(location);
      await data.recycle({ kind: "scratch" });
      await rejoin.clone(cloneFrom(source, moved));
      assertEquals(await data.whyNotMounted(), null);

      // Mount the disk again, which hides the new files.
      await Deno.rename(location, `${location}.hidden`);
      await Deno.rename(`${location}.disk`, location);
      assertNotEquals(await data.whyNotMounted(), null);
    }));
}

Deno.test("a clone onto an unmounted disk avoids the old files' path even if its first attempt fails", () =>
  withInstances(async (kit) => {
    const { source, location: original } = await primaryWithTablespace(kit);
    const mountPoint = join(kit.root, "mnt");
    await Deno.mkdir(mountPoint);
    const moved = relocating(original, join(mountPoint, "t"));
    const { data, rejoin } = (await kit.make("b")).instance;
    await rejoin.clone(cloneFrom(source, moved));

    // Unmount the disk. The mount point is read-only, so the first attempt fails.
    await Deno.rename(mountPoint, `${mountPoint}.disk`);
    await Deno.mkdir(mountPoint, { mode: 0o555 });
    await data.recycle({ kind: "scratch" });
    await assertRejects(() => rejoin.clone(cloneFrom(source, moved)));
    await Deno.chmod(mountPoint, 0o755);
    await rejoin.clone(cloneFrom(source, moved));

    // Mount the disk again, which hides the new files.
    await Deno.rename(mountPoint, `${mountPoint}.hidden`);
    await Deno.rename(`${mountPoint}.disk`, mountPoint);
    assertNotEquals(await data.whyNotMounted(), null);
  }));

Deno.test("a tablespace that is marked as an unfinished clone counts as missing", () =>
  withInstances(async (kit) => {
    const { source: { instance: { data } }, location } = await primaryWithTablespace(kit);
    await Deno.writeTextFile(join(location, "pgraft_unfinished_copy"), data.staging);
    assertNotEquals(await data.whyNotMounted(), null);
  }));

for (const oldData of ["with", "without"]) {
  Deno.test(`a clone ${oldData} old data separates two tablespaces that share a directory on the source`, () =>
    withInstances(async (kit) => {
      const source = await kit.primary("a");
      const [original, location] = [join(kit.root, "space"), join(kit.root, "other")];
      // A primary that was once cloned has its tablespace in such a subdirectory.
      await Deno.mkdir(join(original, "pgraft-0123abcd"), { recursive: true });
      await source.instance.query(`create tablespace one location '${original}/pgraft-0123abcd'`);
      await source.instance.query(`create tablespace two location '${original}'`);
      const moved: Link = (bytes) => relocating(original, location)(relocating(original, location)(bytes));
      const target = oldData === "with" ? await kit.initialized("b") : await kit.make("b");

      await target.instance.rejoin.clone(cloneFrom(source, moved));
      assertEquals(new Set(await tablespaceLocations(target.dataDir)).size, 2);
    }));
}

Deno.test("discarding a data directory frees a tablespace that cannot be marked for reuse, as on a full disk", () =>
  withInstances(async (kit) => {
    const { source: { instance }, location } = await primaryWithTablespace(kit);
    await instance.stop("fast");
    await Deno.mkdir(join(location, "PG_13_202007201"));
    // A directory at the marker's path makes writing it fail.
    await Deno.mkdir(join(location, "pgraft_unfinished_copy"));

    await instance.data.recycle({ kind: "scratch" });
    assertEquals(await namesIn(location), ["PG_13_202007201"]);
  }));

Deno.test("a clone fails if its WAL creates a tablespace, and the next attempt succeeds", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const location = join(kit.root, "space");
    await Deno.mkdir(location);
    const { instance: { data, rejoin } } = await kit.make("b");

    const creatingTablespace = rewriting(async (frame) => {
      if (frame.header.type === "begin") await source.instance.query(`create tablespace space location '${location}'`);
      return frame;
    });
    const error = await assertRejects(() => rejoin.clone(cloneFrom(source, creatingTablespace)), InstanceError);

    assertMatch(error.message, TABLESPACE_CREATED);
    assertEquals(await data.inspect(), { kind: "empty" });
    await rejoin.clone(cloneFrom(source));
    assertEquals((await tablespaceLocations(data.path)).length, 1);
  }));

Deno.test("a clone from a standby fails if a tablespace was created since that standby's last restartpoint", () =>
  withInstances(async (kit) => {
    // Two servers on one host cannot share a location.
    const inPlace = { parameters: new Map([["allow_in_place_tablespaces", "on"]]) };
    const primary = await kit.primary("a", inPlace);
    const source = await kit.standby("s", primary, inPlace);
    const { instance: { data, rejoin } } = await kit.make("b");

    await primary.instance.query("create tablespace space location ''");
    await waitUntil("the standby has the tablespace", () => hasReplayedAll(source, primary));
    const error = await assertRejects(() => rejoin.clone(firstCloneFrom(source)), InstanceError);

    assertMatch(error.message, TABLESPACE_CREATED);
    assertEquals(await data.inspect(), { kind: "empty" });
    await rejoin.clone(cloneFrom(primary));
  }));

for (const oldData of ["kept", "discarded", "deleted"] as const) {
  Deno.test(`a clone from a standby that has yet to create a tablespace fails at once if the old data is ${oldData}`, () =>
    withInstances(async (kit) => {
      const primary = await kit.primary("a");
      const lagging = await kit.standby("s", primary);
      await lagging.instance.query("select pg_wal_replay_pause()");
      const location = join(kit.root, "space");
      await Deno.mkdir(location);
      // The standby's copy of the WAL is scanned too, so the record must be in a later segment.
      await primary.instance.query("select pg_switch_wal()");
      await primary.instance.query(`create tablespace space location '${location}'`);
      const { instance: { data, rejoin } } = await kit.make("b");
      await rejoin.clone(cloneFrom(primary));
      if (oldData === "discarded") await data.recycle({ kind: "scratch" });
      if (oldData === "deleted") await Deno.remove(data.path, { recursive: true });

      let hasBegun = false;
      const error = await assertRejects(() =>
        rejoin.clone({
          ...firstCloneFrom(lagging),
          primaryTablespaces: () => namesIn(join(primary.dataDir, "pg_tblspc")),
          onProgress: () => hasBegun = true,
        }), InstanceError);

      assertMatch(error.message, INSTANCE.sourceLacksTablespace);
      assertEquals(hasBegun, false);
      await rejoin.clone(cloneFrom(primary));
    }));
}

Deno.test("a standby is a valid source although a tablespace of the old data has been dropped", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const location = join(kit.root, "space");
    await Deno.mkdir(location);
    await primary.instance.query(`create tablespace space location '${location}'`);
    const { instance: { data, rejoin } } = await kit.make("b");
    await rejoin.clone(cloneFrom(primary));
    await primary.instance.query("drop tablespace space");
    const source = await kit.standby("s", primary);

    await rejoin.clone({
      ...cloneFrom(source),
      primaryTablespaces: () => namesIn(join(primary.dataDir, "pg_tblspc")),
    });

    assertEquals(await tablespaceLocations(data.path), []);
  }));
