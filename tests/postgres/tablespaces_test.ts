/**
 * Tests clones of servers with tablespaces, with real servers.
 *
 * - A clone whose tablespace location is in use takes a subdirectory `pgraft-<hex>` of it. That is the usual case here,
 *   because all servers share one host, unless a test relocates the tablespace.
 * - A clone is built in a staging directory, and marks its tablespaces as unfinished until it is complete.
 * - `data.dropOld()` deletes the directory that a clone has replaced. `data.recycle()` discards a data directory, but
 *   keeps its files for the next clone.
 * - `data.whyNotMounted()` returns null if all tablespaces are in place, and otherwise what keeps the server from
 *   starting.
 * - A `Link` changes the stream from the source, whose frames run from "begin" through "wal" to "end".
 *
 * The steps of a test share its servers, and run in order.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals, assertRejects } from "@std/assert";
import { basename, dirname, join } from "node:path";
import { listNames, pathExists, present } from "../../base/mod.ts";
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
import { type CloneOptions, InstanceError } from "../../pg/instance/mod.ts";
import { tablespaceLocations } from "../../pg/instance/host/tablespaces.ts";
import { runTool } from "../kits/programs.ts";
import { INSTANCE } from "../wording/patterns/instance.ts";

const TABLESPACE_CREATED = /A tablespace was created/;
/** Marks a location as an unfinished clone's. It contains the path of that clone's staging directory. */
const UNFINISHED_MARKER = "pgraft_unfinished_copy";
/** The directory that another major version keeps in a tablespace's location. */
const OTHER_VERSION = "PG_13_202007201";
/** The reason why a test may destroy data. */
const SCRATCH = { kind: "scratch" } as const;

/** A primary with the row 7 in a tablespace, whose clones are given another location, as if on another host. */
interface RemoteSource {
  readonly source: TestInstance;
  readonly sourceLocation: string;
  /** Where a clone is told to put the tablespace. Nothing is there at first. */
  readonly location: string;
  readonly wholeClone: CloneOptions;
  /** Breaks off after all files have been sent. */
  readonly interruptedClone: CloneOptions;
}

Deno.test("listNonEmptyUnlogged() lists only this version's unlogged tables in a tablespace", () =>
  withInstances(async (kit) => {
    const { source: { instance }, location } = await primaryWithTablespace(kit);
    await instance.query("create unlogged table public.u tablespace space as select 1");
    const [table] = await instance.query<{ path: string }>(
      "select pg_catalog.pg_relation_filepath('public.u') as path",
    );
    const path = present(table, "a row").path;
    await instance.stop("fast");
    // Another version's unlogged table, which its "_init" file identifies, and an unreadable directory.
    const otherDatabase = join(location, OTHER_VERSION, "5");
    await Deno.mkdir(otherDatabase, { recursive: true });
    await Deno.writeTextFile(join(otherDatabase, "99_init"), "");
    await Deno.writeTextFile(join(otherDatabase, "99"), "rows");
    await Deno.mkdir(join(location, "lost+found"), { mode: 0o000 });
    kit.defer(() => Deno.remove(join(location, "lost+found")));

    const files = await instance.data.listNonEmptyUnlogged();

    const databaseOid = basename(dirname(path));
    assertEquals(files, [`${databaseOid}/${basename(path)}`]);
  }));

Deno.test("repeated clones of a tablespace whose location is in use", (t) =>
  withInstances(async (kit) => {
    // The source's table t is in the tablespace, and has the row 7.
    const { source, location } = await primaryWithTablespace(kit);
    const sourceNames = await listNames(location);
    const target = await kit.make("b");
    const { data, rejoin } = target.instance;

    await t.step("the first clone streams into a subdirectory of the location", async () => {
      await rejoin.clone(cloneFrom(source));

      assertIsCloneSubdirectory(await locationOf(target), location);
      await startStreaming(target, source);
      await source.instance.query("insert into public.t values (8)");
      await waitUntil("the standby has the row", () => hasReplayedAll(target, source));
    });
    const first = await locationOf(target);

    await t.step("the second clone takes another subdirectory, and keeps the first", async () => {
      await target.instance.stop("fast");

      await rejoin.clone(cloneFrom(source));

      assertNotEquals(await locationOf(target), first);
      assert(await pathExists(first));
    });
    const second = await locationOf(target);

    await t.step("dropOld() removes the first subdirectory", async () => {
      await startStreaming(target, source);

      await data.dropOld(SCRATCH);

      assertEquals(await pathExists(first), false);
      assertEquals(await readRows(target), [7, 8]);
    });

    await t.step("an interrupted clone keeps the existing data", async () => {
      await target.instance.stop("fast");

      await assertRejects(() => rejoin.clone(cloneFrom(source, cutBefore("wal"))));

      assertEquals(await locationOf(target), second);
      await startStreaming(target, source);
      assertEquals(await readRows(target), [7, 8]);
    });

    await t.step("after dropOld(), the location has only the source's files and the second subdirectory", async () => {
      // The argument says why the old data may go. The upstream's member ID is arbitrary.
      await data.dropOld({ kind: "clone_streams", upstream: 1 });

      const added = (await listNames(location)).filter((name) => !sourceNames.includes(name));
      assertEquals(added.map((name) => join(location, name)), [second]);
      assertEquals(await readRows(source), [7, 8]);
    });
  }));

Deno.test(
  "a rewind refuses to delete another node's clone inside its tablespace",
  { ignore: !PROGRAMS.hasRewind },
  () =>
    withInstances(async (kit) => {
      const { source: original } = await primaryWithTablespace(kit);
      const clone = await kit.make("b");
      await clone.instance.rejoin.clone(cloneFrom(original));
      await startStreaming(clone, original);
      assertEquals(await readRows(clone), [7]);
      await original.instance.stop("fast");

      // The clone's tablespace is a subdirectory of the original's, and pg_rewind deletes what its source lacks.
      const source = { host: "127.0.0.1", port: clone.port };
      const result = await original.instance.rejoin.rewind({ reason: SCRATCH, ...LOGIN, source, timeoutMs: 60_000 });

      assert(result.kind === "failed");
      assertMatch(result.why, /would delete unrelated files in .*space$/);
    }),
);

async function leaveUnfinishedClone(location: string, stagingDir: string): Promise<void> {
  await Deno.mkdir(join(location, OTHER_VERSION), { recursive: true });
  await Deno.writeTextFile(join(location, UNFINISHED_MARKER), stagingDir);
}

Deno.test("a clone into a location with an unfinished clone", (t) =>
  withInstances(async (kit) => {
    const { sourceLocation, location, wholeClone } = await remoteSource(kit);
    const target = await kit.make("b");

    await t.step("replaces one of its own node", async () => {
      await leaveUnfinishedClone(location, `${target.dataDir}.pgraft-new`);

      await target.instance.rejoin.clone(wholeClone);

      assertEquals(await locationOf(target), location);
      assertEquals(await listNames(location), await listNames(sourceLocation));
      await target.instance.files.render(STANDALONE);
      await target.instance.start();
      // This is the source's only row.
      assertEquals(await readRows(target), [7]);
    });

    await t.step("takes a subdirectory beside one of another node", async () => {
      await target.instance.stop("fast");
      await Deno.remove(location, { recursive: true });
      await leaveUnfinishedClone(location, "/elsewhere/pg.pgraft-new");

      await target.instance.rejoin.clone(wholeClone);

      assertIsCloneSubdirectory(await locationOf(target), location);
      assert(await pathExists(join(location, UNFINISHED_MARKER)));
    });
  }));

Deno.test("a clone reuses the tablespace directory", (t) =>
  withInstances(async (kit) => {
    const { source, sourceLocation, location, wholeClone, interruptedClone } = await remoteSource(kit);
    const target = await kit.make("b");
    const { data, rejoin } = target.instance;
    // This clone breaks off after all files have been sent, and leaves them at `location`.
    await assertRejects(() => rejoin.clone(interruptedClone));
    const version = present((await listNames(sourceLocation))[0], "a version directory");
    // While the directory is open, a new one cannot get its inode.
    using directory = await Deno.open(join(location, version));
    const { ino } = await directory.stat();

    await t.step("of an interrupted clone", async () => {
      await rejoin.clone(wholeClone);

      assertEquals((await Deno.stat(join(location, version))).ino, ino);
    });

    await t.step("of a discarded data directory, and updates its rows", async () => {
      await data.recycle(SCRATCH);
      await source.instance.query("insert into public.t values (8)");

      await rejoin.clone(wholeClone);

      assertEquals(await locationOf(target), location);
      assertEquals(await listNames(location), [version]);
      assertEquals((await Deno.stat(join(location, version))).ino, ino);
      await startStreaming(target, source);
      assertEquals(await readRows(target), [7, 8]);
    });
  }));

// The old data may yet replay the CREATE TABLESPACE, and then needs the location itself.
Deno.test("an interrupted clone beside old data leaves its files only in a subdirectory", () =>
  withInstances(async (kit) => {
    const { location, interruptedClone } = await remoteSource(kit);
    const target = await kit.initialized("b");

    await assertRejects(() => target.instance.rejoin.clone(interruptedClone));

    const names = await listNames(location);
    assertEquals(names.length, 1);
    assertIsCloneSubdirectory(join(location, ...names), location);
  }));

Deno.test("discarding a data directory keeps another major version's files in its tablespace", () =>
  withInstances(async (kit) => {
    const { source: { instance }, location } = await primaryWithTablespace(kit);
    await instance.stop("fast");
    await Deno.mkdir(join(location, OTHER_VERSION));

    await instance.data.recycle(SCRATCH);
    await instance.data.clearStaging();

    assert(await pathExists(join(location, OTHER_VERSION)));
  }));

Deno.test("discarding a data directory frees a tablespace that cannot be marked for reuse, as on a full disk", () =>
  withInstances(async (kit) => {
    const { source: { instance }, location } = await primaryWithTablespace(kit);
    await instance.stop("fast");
    await Deno.mkdir(join(location, OTHER_VERSION));
    // A directory at the marker's path makes writing it fail.
    await Deno.mkdir(join(location, UNFINISHED_MARKER));

    await instance.data.recycle(SCRATCH);

    assertEquals(await listNames(location), [OTHER_VERSION]);
  }));

Deno.test("a clone does not write to the source's tablespace if its staging directory links to that", () =>
  withInstances(async (kit) => {
    const { source, location } = await primaryWithTablespace(kit);
    const target = await kit.make("b");
    await runTool(["cp", "-a", source.dataDir, target.instance.data.staging]);

    await target.instance.rejoin.clone(cloneFrom(source));

    assertNotEquals(await locationOf(target), location);
    assertEquals(await readRows(source), [7]);
  }));

Deno.test("an interrupted clone's files are not used if the next clone was made while their disk was unmounted", () =>
  withInstances(async (kit) => {
    const { location, wholeClone, interruptedClone } = await remoteSource(kit);
    const { instance: { data, rejoin } } = await kit.make("b");
    await assertRejects(() => rejoin.clone(interruptedClone));
    await unmount(location);
    await data.recycle(SCRATCH);
    await rejoin.clone(wholeClone);
    assertEquals(await data.whyNotMounted(), null);

    await mountAgain(location);

    // The outdated files now hide the new clone's, so there must be a reason not to start the server.
    assertNotEquals(await data.whyNotMounted(), null);
  }));

Deno.test("the files of discarded data are not used if the next clone was made while their disk was unmounted", () =>
  withInstances(async (kit) => {
    const { location, wholeClone } = await remoteSource(kit);
    const { instance: { data, rejoin } } = await kit.make("b");
    await rejoin.clone(wholeClone);
    await unmount(location);
    await data.recycle(SCRATCH);
    await rejoin.clone(wholeClone);
    assertEquals(await data.whyNotMounted(), null);

    await mountAgain(location);

    assertNotEquals(await data.whyNotMounted(), null);
  }));

Deno.test("the files of discarded data are not used even if the first clone onto the unmounted disk failed", () =>
  withInstances(async (kit) => {
    const mountPoint = join(kit.root, "mnt");
    await Deno.mkdir(mountPoint);
    const { wholeClone } = await remoteSource(kit, "mnt/t");
    const { instance: { data, rejoin } } = await kit.make("b");
    await rejoin.clone(wholeClone);
    await unmount(mountPoint);
    // The first attempt fails because the mount point is read-only.
    await Deno.chmod(mountPoint, 0o555);
    await data.recycle(SCRATCH);
    await assertRejects(() => rejoin.clone(wholeClone));
    await Deno.chmod(mountPoint, 0o755);
    await rejoin.clone(wholeClone);

    await mountAgain(mountPoint);

    assertNotEquals(await data.whyNotMounted(), null);
  }));

Deno.test("a tablespace that is marked as an unfinished clone counts as not mounted", () =>
  withInstances(async (kit) => {
    const { source, location } = await primaryWithTablespace(kit);
    const { data } = source.instance;

    await Deno.writeTextFile(join(location, UNFINISHED_MARKER), data.staging);

    assertNotEquals(await data.whyNotMounted(), null);
  }));

for (const oldData of ["with", "without"]) {
  Deno.test(`a clone ${oldData} old data separates two tablespaces that share a directory on the source`, () =>
    withInstances(async (kit) => {
      const source = await kit.primary("a");
      const shared = join(kit.root, "space");
      // A primary that was once cloned has its tablespace in such a subdirectory.
      await Deno.mkdir(join(shared, "pgraft-0123abcd"), { recursive: true });
      await source.instance.query(`create tablespace one location '${shared}/pgraft-0123abcd'`);
      await source.instance.query(`create tablespace two location '${shared}'`);
      const relocateOne = relocating(shared, join(kit.root, "other"));
      // Each pass replaces one occurrence of the path.
      const relocateBoth: Link = (bytes) => relocateOne(relocateOne(bytes));
      const target = oldData === "with" ? await kit.initialized("b") : await kit.make("b");

      await target.instance.rejoin.clone(cloneFrom(source, relocateBoth));

      const distinctLocations = new Set(await tablespaceLocations(target.dataDir));
      assertEquals(distinctLocations.size, 2);
    }));
}

Deno.test("if a database moves to another tablespace during the copy", (t) =>
  withInstances(async (kit) => {
    const { source } = await primaryWithTablespace(kit);
    await source.instance.query("create database shop");
    const target = await kit.make("b");

    await t.step("the clone fails", async () => {
      const link = runningDuringCopy(source, "alter database shop set tablespace space");

      await assertRejects(() => target.instance.rejoin.clone(cloneFrom(source, link)), Error, "another tablespace");
    });

    await t.step("the next attempt succeeds", async () => {
      await target.instance.rejoin.clone(cloneFrom(source));

      await startStreaming(target, source);
    });
  }));

Deno.test("if a tablespace is created during the copy", (t) =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    const location = join(kit.root, "space");
    await Deno.mkdir(location);
    const { instance: { data, rejoin } } = await kit.make("b");

    await t.step("the clone fails, and leaves no data", async () => {
      const link = runningDuringCopy(source, `create tablespace space location '${location}'`);

      const error = await assertRejects(() => rejoin.clone(cloneFrom(source, link)), InstanceError);

      assertMatch(error.message, TABLESPACE_CREATED);
      assertEquals(await data.inspect(), { kind: "empty" });
    });

    await t.step("the next attempt has the tablespace", async () => {
      await rejoin.clone(cloneFrom(source));

      assertEquals((await tablespaceLocations(data.path)).length, 1);
    });
  }));

// `firstCloneFrom()` lets the clone use pg_basebackup, as a node without data does.
Deno.test("if a tablespace was created since a standby's last restartpoint", (t) =>
  withInstances(async (kit) => {
    // Two servers on one host cannot share a location.
    const inPlace = { parameters: new Map([["allow_in_place_tablespaces", "on"]]) };
    const primary = await kit.primary("a", inPlace);
    const standby = await kit.standby("s", primary, inPlace);
    const { instance: { data, rejoin } } = await kit.make("b");
    await primary.instance.query("create tablespace space location ''");
    await waitUntil("the standby has the tablespace", () => hasReplayedAll(standby, primary));

    await t.step("a clone from that standby fails, and leaves no data", async () => {
      const error = await assertRejects(() => rejoin.clone(firstCloneFrom(standby)), InstanceError);

      assertMatch(error.message, TABLESPACE_CREATED);
      assertEquals(await data.inspect(), { kind: "empty" });
    });

    await t.step("a clone from the primary succeeds", () => rejoin.clone(cloneFrom(primary)));
  }));

function tablespaceOidsOf({ dataDir }: TestInstance): Promise<string[]> {
  return listNames(join(dataDir, "pg_tblspc"));
}

/** What can become of a node's data between two clones. */
const FATES: Record<string, (server: TestInstance) => Promise<void>> = {
  kept: () => Promise.resolve(),
  discarded: ({ instance }) => instance.data.recycle(SCRATCH),
  deleted: ({ dataDir }) => Deno.remove(dataDir, { recursive: true }),
};

for (const [fate, applyFate] of Object.entries(FATES)) {
  Deno.test(`if a standby has yet to create a tablespace, and the target's old data is ${fate}`, (t) =>
    withInstances(async (kit) => {
      const primary = await kit.primary("a");
      const lagging = await kit.standby("s", primary);
      await lagging.instance.query("select pg_wal_replay_pause()");
      // The standby's copy of the WAL is scanned too, so the record must be in a later segment.
      await primary.instance.query("select pg_switch_wal()");
      await createTablespace(kit, primary);
      const target = await kit.make("b");
      const { rejoin } = target.instance;
      await rejoin.clone(cloneFrom(primary));
      await applyFate(target);

      await t.step("a clone from that standby fails before it copies anything", async () => {
        let hasBegun = false;
        const options: CloneOptions = {
          ...firstCloneFrom(lagging),
          primaryTablespaces: () => tablespaceOidsOf(primary),
          onProgress: () => hasBegun = true,
        };

        const error = await assertRejects(() => rejoin.clone(options), InstanceError);

        // The pattern is "lacks the tablespace with OID …".
        assertMatch(error.message, INSTANCE.sourceLacksTablespace);
        assertEquals(hasBegun, false);
      });

      await t.step("a clone from the primary succeeds", () => rejoin.clone(cloneFrom(primary)));
    }));
}

Deno.test("a standby is a valid source although a tablespace of the old data has been dropped", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createTablespace(kit, primary);
    const { instance: { data, rejoin } } = await kit.make("b");
    await rejoin.clone(cloneFrom(primary));
    await primary.instance.query("drop tablespace space");
    const standby = await kit.standby("s", primary);

    await rejoin.clone({ ...cloneFrom(standby), primaryTablespaces: () => tablespaceOidsOf(primary) });

    assertEquals(await tablespaceLocations(data.path), []);
  }));

/** Creates the tablespace `space`, and returns its location. */
async function createTablespace(kit: InstanceKit, { instance }: TestInstance): Promise<string> {
  const location = join(kit.root, "space");
  await Deno.mkdir(location);
  await instance.query(`create tablespace space location '${location}'`);
  return location;
}

/** Starts a primary with the row 7 in a tablespace, and returns that tablespace's location. */
async function primaryWithTablespace(kit: InstanceKit): Promise<{ source: TestInstance; location: string }> {
  const source = await kit.primary("a");
  const location = await createTablespace(kit, source);
  await source.instance.query("create table public.t (id int) tablespace space");
  await source.instance.query("insert into public.t values (7)");
  await source.instance.slots.setSlots(["pgraft_b"]);
  return { source, location };
}

/** Like `primaryWithTablespace()`, but as if on another host. `path` must be as long as "space". */
async function remoteSource(kit: InstanceKit, path = "other"): Promise<RemoteSource> {
  const { source, location: sourceLocation } = await primaryWithTablespace(kit);
  const location = join(kit.root, path);
  const relocate = relocating(sourceLocation, location);
  const wholeClone = cloneFrom(source, relocate);
  const interruptedClone = cloneFrom(source, (bytes) => cutBefore("end")(relocate(bytes)));
  return { source, sourceLocation, location, wholeClone, interruptedClone };
}

/** A link that gives one tablespace another location, as if the source were on another host. */
function relocating(from: string, to: string): Link {
  return rewriting(({ header, data }) => {
    if (header.type !== "begin") return { header, data };
    // The length must stay, because it determines the numbers of the batches.
    assertEquals(from.length, to.length);
    return { header, data: new TextEncoder().encode(new TextDecoder().decode(data).replace(from, to)) };
  });
}

/** A link that runs a statement on the source once the copy has begun. */
function runningDuringCopy({ instance }: TestInstance, sql: string): Link {
  return rewriting(async (frame) => {
    if (frame.header.type === "begin") await instance.query(sql);
    return frame;
  });
}

async function locationOf({ dataDir }: TestInstance): Promise<string> {
  const locations = await tablespaceLocations(dataDir);
  assertEquals(locations.length, 1);
  return present(locations[0], "a tablespace");
}

function assertIsCloneSubdirectory(path: string, location: string): void {
  assertEquals(dirname(path), location);
  assertMatch(basename(path), /^pgraft-[0-9a-f]{8}$/);
}

async function startStreaming(standby: TestInstance, source: TestInstance): Promise<void> {
  await standby.instance.files.render(following(source, "b"));
  await standby.instance.start();
  await waitUntil("the standby streams", () => isStreaming(standby));
  await waitUntil("the standby has caught up", () => hasReplayedAll(standby, source));
}

/** Imitates an unmount, which leaves an empty mount point. */
async function unmount(mountPoint: string): Promise<void> {
  await Deno.rename(mountPoint, `${mountPoint}.disk`);
  await Deno.mkdir(mountPoint);
}

/** Brings back the files from before `unmount()`, and hides those that were written since. */
async function mountAgain(mountPoint: string): Promise<void> {
  await Deno.rename(mountPoint, `${mountPoint}.hidden`);
  await Deno.rename(`${mountPoint}.disk`, mountPoint);
}
