import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import {
  backupSentBy,
  following,
  hasReplayedAll,
  type InstanceKit,
  isStreaming,
  LOGIN,
  PROGRAMS,
  readRows,
  STANDALONE,
  type TestInstance,
  untilInstance,
  withKit,
} from "../kits/pg/instance/instance_kit.ts";
import { tablespaceLocations } from "../../pg/instance/host/tablespaces.ts";
import type { CloneOptions } from "../../pg/instance/clone/fetch_clone.ts";
import { INSTANCE } from "../wording/patterns/instance.ts";

/** A primary with a row in a tablespace, and where that is. */
async function withSpace(kit: InstanceKit): Promise<{ source: TestInstance; location: string }> {
  const source = await kit.primary("a");
  const location = join(kit.root, "space");
  await Deno.mkdir(location);
  await source.instance.query(`create tablespace space location '${location}'`);
  await source.instance.query("create table public.t (id int) tablespace space");
  await source.instance.query("insert into public.t values (7)");
  await source.instance.slots.setSlots(["pgraft_b"]);
  return { source, location };
}

async function bare(kit: InstanceKit, name: string): Promise<TestInstance> {
  return await kit.make(name, { binaries: { ...PROGRAMS, hasBaseBackup: false } });
}

function cloneFrom(
  source: TestInstance,
  openBackup: () => AsyncIterable<Uint8Array> = () => backupSentBy(source),
): CloneOptions {
  return { source: { host: "127.0.0.1", port: source.port }, ...LOGIN, systemId: null, openBackup };
}

async function* half(source: TestInstance): AsyncGenerator<Uint8Array> {
  const pieces = await Array.fromAsync(backupSentBy(source));
  yield* pieces.slice(0, pieces.length / 2);
}

async function namesIn(path: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(path))).map(({ name }) => name).sort();
}

async function streams(made: TestInstance, source: TestInstance): Promise<void> {
  await made.instance.files.render(following(source, "b"));
  await made.instance.start();
  await untilInstance("it streams", () => isStreaming(made));
  await untilInstance("it has caught up", () => hasReplayedAll(made, source));
}

Deno.test(
  "the unlogged files of a tablespace are listed, whatever else its directory holds",
  () =>
    withKit(async (kit) => {
      const { source: { instance }, location } = await withSpace(kit);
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
        assertEquals(await instance.data.listNonEmptyUnlogged(), [row?.path.split("/").slice(-2).join("/")]);
      } finally {
        await Deno.remove(join(location, "lost+found"));
      }
    }),
);

Deno.test(
  "a member is cloned repeatedly with its tablespaces, although their locations are in use",
  () =>
    withKit(async (kit) => {
      const { source, location } = await withSpace(kit);
      const before = await namesIn(location);
      const copy = await bare(kit, "b");
      await copy.instance.rejoin.clone(cloneFrom(source));
      const [first = ""] = await tablespaceLocations(copy.dataDir);
      assertMatch(first, /\/space\/pgraft-[0-9a-f]{8}$/);
      await streams(copy, source);
      await source.instance.query("insert into public.t values (8)");
      await untilInstance("it has the row", () => hasReplayedAll(copy, source));
      await copy.instance.stop("fast");
      await copy.instance.rejoin.clone(cloneFrom(source));
      const [second = ""] = await tablespaceLocations(copy.dataDir);
      assert(second !== first && await pathExists(first));
      await streams(copy, source);
      await copy.instance.data.dropOld({ kind: "scratch" });
      assertEquals(await pathExists(first), false);
      assertEquals(await readRows(copy), [7, 8]);
      await copy.instance.stop("fast");
      // One that is torn leaves what was there.
      await assertRejects(() => copy.instance.rejoin.clone(cloneFrom(source, () => half(source))));
      assertEquals(await tablespaceLocations(copy.dataDir), [second]);
      await streams(copy, source);
      assertEquals(await readRows(copy), [7, 8]);
      const own = (await namesIn(location)).filter((name) => !before.includes(name));
      assertEquals(own.map((name) => join(location, name)), [second]);
      assertEquals(await readRows(source), [7, 8]);
    }),
);

Deno.test({
  name: "a clone falls back from pg_basebackup if a tablespace's location is in use, and no rewind deletes that copy",
  ignore: !PROGRAMS.hasBaseBackup,
  fn: () =>
    withKit(async (kit) => {
      const { source } = await withSpace(kit);
      const copy = await kit.make("b");
      await copy.instance.rejoin.clone(cloneFrom(source));
      await streams(copy, source);
      assertEquals(await readRows(copy), [7]);
      await source.instance.stop("fast");
      const rewound = await source.instance.rejoin.rewind({
        reason: { kind: "scratch" },
        ...LOGIN,
        source: { host: "127.0.0.1", port: copy.port },
        timeoutMs: 60_000,
      });
      assertMatch(rewound.kind === "failed" ? rewound.why : "", INSTANCE.tablespaceHasOtherFiles);
    }),
});

Deno.test("a free location is used, and this node's own unfinished copy is removed", () =>
  withKit(async (kit) => {
    const { source, location } = await withSpace(kit);
    const frames = await Array.fromAsync(backupSentBy(source));
    await source.instance.stop("fast");
    await Deno.rename(location, `${location}.a`);
    const copy = await bare(kit, "b");
    async function* again(): AsyncGenerator<Uint8Array> {
      for (const frame of frames) yield await Promise.resolve(frame);
    }
    const left = async (staging: string): Promise<void> => {
      await Deno.mkdir(location, { recursive: true });
      await Deno.writeTextFile(join(location, "pgraft_unfinished_copy"), staging);
    };
    await left(`${copy.dataDir}.pgraft-new`);
    await copy.instance.rejoin.clone(cloneFrom(source, again));
    assertEquals(await tablespaceLocations(copy.dataDir), [location]);
    await copy.instance.files.render(STANDALONE);
    await copy.instance.start();
    assertEquals(await readRows(copy), [7]);
    await copy.instance.stop("fast");
    await Deno.remove(location, { recursive: true });
    // Another node's is that node's.
    await left("/elsewhere/pg.pgraft-new");
    await copy.instance.rejoin.clone(cloneFrom(source, again));
    const [own = ""] = await tablespaceLocations(copy.dataDir);
    assertMatch(own, /\/space\/pgraft-[0-9a-f]{8}$/);
    assert((await namesIn(location)).includes("pgraft_unfinished_copy"));
  }));

Deno.test(
  "a clone is refused if a database has moved to another tablespace during the copy",
  () =>
    withKit(async (kit) => {
      const { source } = await withSpace(kit);
      await source.instance.query("create database shop");
      async function* withMove(): AsyncGenerator<Uint8Array> {
        let frames = 0;
        for await (const frame of backupSentBy(source)) {
          yield frame;
          if (++frames === 20) await source.instance.query("alter database shop set tablespace space");
        }
      }
      const copy = await bare(kit, "b");
      await assertRejects(
        () => copy.instance.rejoin.clone(cloneFrom(source, withMove)),
        Error,
        INSTANCE.tablespaceClash,
      );
      await copy.instance.rejoin.clone(cloneFrom(source));
      await streams(copy, source);
    }),
);
