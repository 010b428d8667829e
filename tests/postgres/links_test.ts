/**
 * Tests how clones, rewinds and upgrades treat symbolic links in a data directory.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pathExists, present } from "../../base/mod.ts";
import { inspectFiles, InstanceError, listBackup } from "../../pg/instance/mod.ts";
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

async function createTablespace(kit: InstanceKit, { instance }: TestInstance): Promise<void> {
  const location = join(kit.root, "space");
  await Deno.mkdir(location);
  await instance.query(`create tablespace space location '${location}'`);
  await instance.query("create table public.t (id int) tablespace space");
}

/** The first components of a path. */
function prefixOf(path: string, components: number): string {
  return path.split("/").slice(0, components).join("/");
}

Deno.test("a clone has the files and directories that PostgreSQL reaches through links", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await writeRow(source, 1);
    const table = await tableFile(source);
    const file = (path: string): string => join(source.dataDir, path);
    for (const directory of ["tuning", "log"]) await Deno.mkdir(file(directory));
    await Deno.writeTextFile(file("tuning/memory.conf"), "maintenance_work_mem = 77MB\n");
    await Deno.writeTextFile(file("postgresql.conf"), "include_dir 'tuning'\n", { append: true });
    // `prefixOf(table, 2)` is the database's directory.
    const linked = [table, prefixOf(table, 2), "base", "global", "pg_xact", "postgresql.conf", "tuning", "log"];
    for (const path of linked) await moveAndLink(kit, source, path);
    await runTool(["mkfifo", file("pipe")]);

    const clone = await kit.standby("b", source);
    assertEquals(await readRows(clone), [1]);
    assertEquals(await clone.instance.query("show maintenance_work_mem"), [{ maintenance_work_mem: "77MB" }]);
    assertEquals((await inspectFiles(clone.instance.data)).linkedStorage, null);
    for (const name of ["log", "pipe"]) assert(!await pathExists(join(clone.dataDir, name)), name);
  }));

// A table's path is pg_tblspc/OID/VERSION/DATABASE/FILE.
for (const [what, components] of [["database", 4], ["table", 5]] as const) {
  Deno.test(`a clone has the linked ${what} of a tablespace`, () =>
    withInstances(async (kit) => {
      const source = await kit.primary("a");
      await createTablespace(kit, source);
      await writeRow(source, 1);
      await moveAndLink(kit, source, prefixOf(await tableFile(source), components));

      assertEquals(await readRows(await kit.standby("b", source)), [1]);
    }));
}

Deno.test("a linked pg_control or version directory of a tablespace is a blocker", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a");
    await createTablespace(kit, source);
    const paths = [prefixOf(await tableFile(source), 3), "global/pg_control"];
    for (const path of paths) await moveAndLink(kit, source, path);

    const { obstacles } = await inspectFiles(source.instance.data);
    assertEquals(new Set(obstacles.map(({ path }) => path)), new Set(paths.map((path) => join(source.dataDir, path))));
  }));

Deno.test("a file that cannot be copied is reported in advance, and its path is in the error of a listing and a clone", () =>
  withInstances(async (kit) => {
    const secret = join(kit.root, "secret");
    await Deno.writeTextFile(secret, "secret");
    const source = await kit.primary("a", { secretPaths: [secret] });
    const { instance: { data }, dataDir } = source;
    const clone = await kit.make("b");
    await Deno.mkdir(join(kit.root, "unmounted"));
    const unreadable = join(kit.root, "unreadable");
    await Deno.writeTextFile(unreadable, "", { mode: WRITE_ONLY });

    const linkTo = (target: string) => (path: string) => Deno.symlink(target, path);
    const cases: Record<string, (path: string) => Promise<void>> = {
      "base/90001": linkTo(join(kit.root, "missing")),
      "base/90002": linkTo("90002"),
      "base/90003": linkTo(".."),
      "base/1/90004": linkTo("/dev/null"),
      "base/1/90005": linkTo(secret),
      "pg_tblspc/90006": linkTo(join(kit.root, "missing")),
      "pg_tblspc/90007": linkTo(join(kit.root, "unmounted")),
      "extra.conf": linkTo(unreadable),
      "base/1/1259.saved": (path) => Deno.writeTextFile(path, "", { mode: WRITE_ONLY }),
      "lost+found": (path) => Deno.mkdir(path, { mode: WRITE_ONLY }),
    };

    for (const [name, create] of Object.entries(cases)) {
      const path = join(dataDir, name);
      await create(path);
      assertEquals((await inspectFiles(data)).obstacles.map((obstacle) => obstacle.path), [path]);
      await assertRejects(() => listBackup(dataDir, [secret]), InstanceError, path);
      await assertRejects(() => clone.instance.rejoin.clone(cloneFrom(source)), InstanceError, path);
      await Deno.remove(path);
    }
    assertEquals((await inspectFiles(data)).obstacles, []);
  }));

Deno.test("a link that PostgreSQL does not use is followed only to a readable file that is not a secret", () =>
  withInstances(async (kit) => {
    const { dataDir } = await kit.initialized("a");
    const secrets = join(kit.root, "node");
    await Deno.mkdir(secrets);
    await Deno.writeTextFile(join(secrets, "key"), "secret");
    await Deno.writeTextFile(join(kit.root, "notes"), "kept");
    await Deno.writeTextFile(join(kit.root, "unreadable"), "", { mode: WRITE_ONLY });
    const targets = ["notes", "node/key", "node", "unreadable", "missing", "."];
    for (const [index, target] of targets.entries()) {
      await Deno.symlink(join(kit.root, target), join(dataDir, `link${index}`));
    }

    // Only the link to `notes` is listed.
    const { files, directories } = await listBackup(dataDir, [secrets]);
    assertEquals(files.filter(({ path }) => path.startsWith("link")), [{ path: "link0", bytes: 4 }]);
    assertEquals(directories.filter((path) => path.startsWith("link")), []);
  }));

Deno.test("a directory in pg_wal that is not PostgreSQL's is left out, even if it is unreadable", () =>
  withInstances(async (kit) => {
    const { dataDir } = await kit.initialized("a");
    await Deno.mkdir(join(dataDir, "pg_wal/lost+found"), { mode: WRITE_ONLY });

    const { directories } = await listBackup(dataDir);
    assertEquals(directories.filter((path) => /^pg_wal\/[al]/.test(path)), ["pg_wal/archive_status"]);
    await Deno.remove(join(dataDir, "pg_wal/lost+found"));
  }));

Deno.test("a major upgrade accepts linked configuration files, but no linked data", () =>
  withInstances(async (kit) => {
    const server = await kit.initialized("a");
    for (const path of ["postgresql.conf", "pg_wal", "pg_stat_tmp"]) await moveAndLink(kit, server, path);
    await checkLinkedStorage(server.instance);

    for (const path of ["base/1/1259", "base/1", "pg_xact"]) {
      const other = await kit.initialized(path.replaceAll("/", "_"));
      await moveAndLink(kit, other, path);
      await assertRejects(() => checkLinkedStorage(other.instance), Error, join(other.dataDir, path));
    }
  }));

for (const side of ["source", "target"] as const) {
  Deno.test({
    name: `a rewind with a linked database in its ${side} is complete, or changes nothing`,
    ignore: !PROGRAMS.hasRewind,
    fn: () =>
      withInstances(async (kit) => {
        const target = await kit.primary("a");
        await writeRow(target, 1);
        const database = prefixOf(await tableFile(target), 2);
        const source = await kit.standby("b", target);
        await waitUntil("b has the row", () => hasReplayedAll(source, target));

        // Promote the standby, and write a row on it.
        await target.instance.stop("fast");
        await source.instance.files.render(STANDALONE);
        await source.instance.reload();
        await source.instance.slots.setSlots(["pgraft_a"]);
        await source.instance.wal.createFillerHistory(6);
        await source.instance.promote(LIMIT);
        await writeRow(source, 2);
        await source.instance.checkpoint(LIMIT);

        // Let the old primary diverge with a row of its own.
        await target.instance.start();
        await target.instance.promote(LIMIT);
        await writeRow(target, 3);
        await target.instance.stop("fast");
        await moveAndLink(kit, { source, target }[side], database);

        const result = await target.instance.rejoin.rewind({
          source: { host: "127.0.0.1", port: source.port },
          ...LOGIN,
          ...LIMIT,
          reason: { kind: "scratch" },
        });

        assertEquals(result.kind, side === "source" ? "done" : "failed", JSON.stringify(result));
        assertEquals((await target.instance.data.inspect()).kind, "present");
        if (result.kind !== "done") return;

        await target.instance.files.render(following(source, "a"));
        await target.instance.start();
        await waitUntil("a has caught up", () => hasReplayedAll(target, source));
        assertEquals(await readRows(target), [1, 2]);
      }),
  });
}
