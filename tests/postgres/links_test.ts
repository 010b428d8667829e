/**
 * Tests how clones, rewinds and upgrades treat symbolic links in a data directory, with real servers.
 *
 * `kit.standby()` clones a server and starts the copy. `listBackup()` lists what a clone copies. `inspectFiles()`
 * reports in advance the "obstacles", files that would make a clone fail. Secrets are the node's keys, which are never
 * copied. The steps of a test share its servers.
 *
 * `writeRow()` inserts an ID into a test table, and `readRows()` returns all of its IDs.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { dirname, join } from "node:path";
import { pathExists, present } from "../../base/mod.ts";
import { inspectFiles, type Instance, InstanceError, listBackup } from "../../pg/instance/mod.ts";
import { checkLinkedStorage } from "../../pg/upgrade/preflight.ts";
import {
  cloneFrom,
  following,
  hasReplayedAll,
  type InstanceKit,
  LIMIT_MS,
  LOGIN,
  PROGRAMS,
  readRows,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
  writeRow,
} from "../kits/pg/instance/instance_kit.ts";
import { runTool } from "../kits/programs.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
const WRITE_ONLY = 0o200;

function createUnreadableFile(path: string): Promise<void> {
  return Deno.writeTextFile(path, "", { mode: WRITE_ONLY });
}

function createUnreadableDirectory(path: string): Promise<void> {
  return Deno.mkdir(path, { mode: WRITE_ONLY });
}

/** Moves a file or directory out of the data directory, and leaves a link to it. */
async function moveAndLink(kit: InstanceKit, { dataDir }: TestInstance, path: string): Promise<void> {
  const target = join(await Deno.makeTempDir({ dir: kit.root }), "moved");
  await Deno.rename(join(dataDir, path), target);
  await Deno.symlink(target, join(dataDir, path));
}

/** The file of the test table, after a checkpoint that leaves none of its rows to WAL replay. */
async function tableFile({ instance }: TestInstance): Promise<string> {
  await instance.checkpoint(LIMIT);
  const [row] = await instance.query<{ path: string }>("select pg_catalog.pg_relation_filepath('public.t') as path");
  return present(row, "a row").path;
}

/** Creates a tablespace with the table that `writeRow()` and `readRows()` use. */
async function createTablespace(kit: InstanceKit, { instance }: TestInstance): Promise<void> {
  const location = join(kit.root, "space");
  await Deno.mkdir(location);
  await instance.query(`create tablespace space location '${location}'`);
  await instance.query("create table public.t (id int) tablespace space");
}

Deno.test("a clone of a data directory with links", (t) =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await writeRow(source, 1);
    const table = await tableFile(source);
    const database = dirname(table);
    const inSource = (path: string): string => join(source.dataDir, path);
    for (const directory of ["tuning", "log"]) await Deno.mkdir(inSource(directory));
    await Deno.writeTextFile(inSource("tuning/memory.conf"), "maintenance_work_mem = 77MB\n");
    await Deno.writeTextFile(inSource("postgresql.conf"), "include_dir 'tuning'\n", { append: true });
    for (const path of [table, database, "base", "global", "pg_xact", "postgresql.conf", "tuning", "log"]) {
      await moveAndLink(kit, source, path);
    }
    await runTool(["mkfifo", inSource("pipe")]);

    const clone = await kit.standby("b", source);

    await t.step("has the linked data", async () => {
      assertEquals(await readRows(clone), [1]);
    });

    await t.step("has the linked configuration", async () => {
      assertEquals(await clone.instance.query("show maintenance_work_mem"), [{ maintenance_work_mem: "77MB" }]);
    });

    await t.step("has no links to data itself", async () => {
      // `linkedStorage` would name a link among the data files.
      assertEquals((await inspectFiles(clone.instance.data)).linkedStorage, null);
    });

    await t.step("leaves out a linked log directory and a named pipe", async () => {
      assertEquals(await pathExists(join(clone.dataDir, "log")), false);
      assertEquals(await pathExists(join(clone.dataDir, "pipe")), false);
    });
  }));

Deno.test("a clone has the rows of a linked database directory in a tablespace", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await createTablespace(kit, source);
    await writeRow(source, 1);
    await moveAndLink(kit, source, dirname(await tableFile(source)));

    const clone = await kit.standby("b", source);

    assertEquals(await readRows(clone), [1]);
  }));

Deno.test("a clone has the rows of a linked table in a tablespace", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await createTablespace(kit, source);
    await writeRow(source, 1);
    await moveAndLink(kit, source, await tableFile(source));

    const clone = await kit.standby("b", source);

    assertEquals(await readRows(clone), [1]);
  }));

async function obstaclesOf({ instance }: TestInstance): Promise<string[]> {
  const { obstacles } = await inspectFiles(instance.data);
  return obstacles.map(({ path }) => path);
}

Deno.test("a link in place of pg_control or of a tablespace's version directory is an obstacle", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await createTablespace(kit, source);
    // The table's path is pg_tblspc/OID/VERSION/DATABASE/FILE.
    const versionDirectory = dirname(dirname(await tableFile(source)));
    await moveAndLink(kit, source, versionDirectory);
    await moveAndLink(kit, source, "global/pg_control");

    const obstacles = await obstaclesOf(source);

    const expected = [join(source.dataDir, versionDirectory), join(source.dataDir, "global/pg_control")];
    assertEquals(new Set(obstacles), new Set(expected));
  }));

Deno.test("an obstacle is named in advance, and in the errors of a listing and a clone", (t) =>
  withInstances(async (kit) => {
    const secret = join(kit.root, "secret");
    const missing = join(kit.root, "missing");
    const emptyMountPoint = join(kit.root, "unmounted");
    const unreadable = join(kit.root, "unreadable");
    await Deno.writeTextFile(secret, "secret");
    await Deno.mkdir(emptyMountPoint);
    await createUnreadableFile(unreadable);
    const source = await kit.primary("a", { secretPaths: [secret] });
    const clone = await kit.make("b");

    const linkTo = (target: string) => (path: string) => Deno.symlink(target, path);
    // The OIDs from 90001 on are arbitrary, and unused.
    const cases = [
      { name: "a dangling link", file: "base/90001", create: linkTo(missing) },
      { name: "a link to itself", file: "base/90002", create: linkTo("90002") },
      { name: "a link to a parent directory", file: "base/90003", create: linkTo("..") },
      { name: "a link to a device", file: "base/1/90004", create: linkTo("/dev/null") },
      { name: "a link to a secret", file: "base/1/90005", create: linkTo(secret) },
      { name: "a missing tablespace", file: "pg_tblspc/90006", create: linkTo(missing) },
      { name: "an unmounted tablespace", file: "pg_tblspc/90007", create: linkTo(emptyMountPoint) },
      { name: "a link to an unreadable configuration file", file: "extra.conf", create: linkTo(unreadable) },
      { name: "an unreadable file", file: "base/1/1259.saved", create: createUnreadableFile },
      { name: "an unreadable directory", file: "lost+found", create: createUnreadableDirectory },
    ];

    for (const { name, file, create } of cases) {
      await t.step(name, async () => {
        const path = join(source.dataDir, file);
        await create(path);

        assertEquals(await obstaclesOf(source), [path]);
        await assertRejects(() => listBackup(source.dataDir, [secret]), InstanceError, path);
        await assertRejects(() => clone.instance.rejoin.clone(cloneFrom(source)), InstanceError, path);

        await Deno.remove(path);
      });
    }

    await t.step("none is reported once they are removed", async () => {
      assertEquals(await obstaclesOf(source), []);
    });
  }));

Deno.test("a link that PostgreSQL does not use is followed only to a readable file that is not a secret", () =>
  withInstances(async (kit) => {
    const { dataDir } = await kit.initialized("a");
    const secrets = join(kit.root, "node");
    await Deno.mkdir(secrets);
    await Deno.writeTextFile(join(secrets, "key"), "secret");
    await Deno.writeTextFile(join(kit.root, "notes"), "kept");
    await createUnreadableFile(join(kit.root, "unreadable"));
    const targets = {
      link_to_file: "notes",
      link_to_secret: "node/key",
      link_to_secret_directory: "node",
      link_to_unreadable: "unreadable",
      link_to_nothing: "missing",
      link_to_directory: ".",
    };
    for (const [link, target] of Object.entries(targets)) {
      await Deno.symlink(join(kit.root, target), join(dataDir, link));
    }

    const { files, directories } = await listBackup(dataDir, [secrets]);

    assertEquals(files.filter(({ path }) => path.startsWith("link")), [{ path: "link_to_file", bytes: "kept".length }]);
    assertEquals(directories.filter((path) => path.startsWith("link")), []);
  }));

Deno.test("a directory in pg_wal that is not PostgreSQL's is left out, even if it is unreadable", () =>
  withInstances(async (kit) => {
    const { dataDir } = await kit.initialized("a");
    const foreign = join(dataDir, "pg_wal/lost+found");
    await createUnreadableDirectory(foreign);
    kit.defer(() => Deno.remove(foreign));

    const { directories } = await listBackup(dataDir);

    assert(directories.includes("pg_wal/archive_status"));
    assert(!directories.includes("pg_wal/lost+found"));
  }));

Deno.test("a major upgrade accepts links to configuration, WAL and temporary statistics", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    for (const path of ["postgresql.conf", "pg_wal", "pg_stat_tmp"]) await moveAndLink(kit, server, path);

    await checkLinkedStorage(server.instance);
  }));

// base/1 is the database template1, and 1259 is its catalog pg_class.
for (const [what, path] of [["table", "base/1/1259"], ["database", "base/1"], ["commit log", "pg_xact"]] as const) {
  Deno.test(`a major upgrade refuses a linked ${what}`, () =>
    withInstances(async (kit) => {
      const server = await kit.initialized("a");
      await moveAndLink(kit, server, path);

      await assertRejects(() => checkLinkedStorage(server.instance), Error, join(server.dataDir, path));
    }));
}

/**
 * Creates a running `source` with the rows 1 and 2, and its stopped former primary `target` with the rows 1 and 3.
 * `database` is the directory of those rows, relative to either data directory.
 */
async function diverge(kit: InstanceKit): Promise<{ source: TestInstance; target: TestInstance; database: string }> {
  const target = await kit.primary("a");
  await writeRow(target, 1);
  const database = dirname(await tableFile(target));
  const source = await kit.standby("b", target);
  await waitUntil("the standby has the row", () => hasReplayedAll(source, target));

  await target.instance.stop("fast");
  await source.instance.files.render(STANDALONE);
  await source.instance.reload();
  await source.instance.slots.setSlots(["pgraft_a"]);
  // The source goes to timeline 6, so that the two promotions do not choose the same number.
  await source.instance.wal.createFillerHistory(6);
  await source.instance.promote(LIMIT);
  await writeRow(source, 2);
  await source.instance.checkpoint(LIMIT);

  await target.instance.start();
  await target.instance.promote(LIMIT);
  await writeRow(target, 3);
  await target.instance.stop("fast");
  return { source, target, database };
}

function rewind(target: TestInstance, source: TestInstance): ReturnType<Instance["rejoin"]["rewind"]> {
  return target.instance.rejoin.rewind({
    source: { host: "127.0.0.1", port: source.port },
    ...LOGIN,
    ...LIMIT,
    reason: { kind: "scratch" },
  });
}

const NEEDS_PG_REWIND = { ignore: !PROGRAMS.hasRewind };

Deno.test(
  "a rewind copies the rows of a database that is linked in its source",
  NEEDS_PG_REWIND,
  () =>
    withInstances(async (kit) => {
      const { source, target, database } = await diverge(kit);
      await moveAndLink(kit, source, database);

      const result = await rewind(target, source);

      assertEquals(result, { kind: "done" });
      // "present" means that the data directory is usable.
      assertEquals((await target.instance.data.inspect()).kind, "present");
      await target.instance.files.render(following(source, "a"));
      await target.instance.start();
      await waitUntil("the target has caught up", () => hasReplayedAll(target, source));
      // The target has lost its own row 3, and gained the source's row 2.
      assertEquals(await readRows(target), [1, 2]);
    }),
);

Deno.test(
  "a rewind fails without harm if a database is linked in its target",
  NEEDS_PG_REWIND,
  () =>
    withInstances(async (kit) => {
      const { source, target, database } = await diverge(kit);
      await moveAndLink(kit, target, database);

      const result = await rewind(target, source);

      assertEquals(result.kind, "failed", JSON.stringify(result));
      // After a partial rewind, the state would be "unusable".
      assertEquals((await target.instance.data.inspect()).kind, "present");
    }),
);
