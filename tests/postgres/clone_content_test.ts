/**
 * A clone receives only the blocks that differ from what its target already has, so a mistake in that comparison would
 * corrupt a standby silently. These tests check every byte of the result, or let PostgreSQL's own tools check it.
 *
 * A clone is built beside the old data, which it keeps as `.pgraft-old` until `dropOld()`. After `recycle()`, it
 * overwrites the old files in place instead. The source sends a "plan" that lists its files, and then their blocks in
 * batches. A "link" lets a test watch or rewrite these frames on their way.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertRejects, assertStringIncludes } from "@std/assert";
import { hash } from "node:crypto";
import { join } from "node:path";
import { zstdCompressSync } from "node:zlib";
import {
  dataViewOf,
  formatLsn,
  listNames,
  pathExists,
  present,
  type Random,
  randomBelow,
  seededRandom,
} from "../../base/mod.ts";
import {
  type CloneOptions,
  type CloneProgress,
  decodeDataFrames,
  encodeDataFrame,
  InstanceError,
  listBackup,
} from "../../pg/instance/mod.ts";
import { DATA_PAGE_BYTES } from "../../pg/instance/clone/pages.ts";
import { blockCount, blockOf, isAllZeros, rangesOf, type ReceiverMessage } from "../../pg/instance/clone/protocol.ts";
import {
  cloneFrom,
  cutBefore,
  firstCloneFrom,
  following,
  hasReplayedAll,
  type InstanceKit,
  LIMIT_MS,
  type Link,
  PROGRAMS,
  rewriting,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { runTool, tryTool } from "../kits/programs.ts";

const MB = 1024 * 1024;
/** A file of a relation's main fork. Changes to the other forks are not all logged. */
const MAIN_FORK = /\/\d+(?:\.\d+)?$/;
const LIMIT = { timeoutMs: LIMIT_MS };
/** Whatever deletes data must be told why that is safe. This reason says that the data is of no value. */
const SCRATCH = { kind: "scratch" } as const;
/** Without background work, the files of a source stay as they are. */
const QUIET = { parameters: new Map([["autovacuum", "off"]]) };
/** Its 13 MB span several batches, which have at most 2 MB each. */
const CREATE_ORDERS = `create table public.orders with (fillfactor = 50) as
  select id, repeat(md5(id::text), 10) as note from generate_series(1, 18000) as id`;
/** A digest of all rows in all tables of the schema public. */
const ALL_ROWS = `select string_agg(
    relname || query_to_xml(format('select md5(string_agg(t::text, '''' order by t::text)) from %s as t', oid::regclass),
      true, true, '')::text, '' order by relname) as rows
  from pg_class where relnamespace = 'public'::regnamespace and relkind = 'r'`;

/** Ways in which a fresh clone can come to differ from its source. */
const CORRUPTIONS: Readonly<Record<string, (target: TestInstance, source: TestInstance) => Promise<void>>> = {
  "is stale": async (_target, source) => {
    const changes = ["update public.orders set note = note || 'x' where id % 500 = 0", "vacuum full pg_class"];
    await run(source, ...changes, "vacuum freeze");
  },
  "has diverged": async (target) => {
    await target.instance.files.render(STANDALONE);
    await target.instance.start();
    await target.instance.promote(LIMIT);
    await run(target, "update public.orders set id = -id where id % 3 = 0", "create table public.own as select 1");
    await target.instance.stop("fast");
  },
  "has truncated files": ({ dataDir }) =>
    forSomeFiles(dataDir, (path, bytes) => Deno.truncate(path, Math.floor(bytes / 3))),
  "has extended files": ({ dataDir }) =>
    forSomeFiles(dataDir, (path) => Deno.writeTextFile(path, "more", { append: true })),
  "has damaged files with unchanged sizes and times": ({ dataDir }) => {
    const random = seededRandom(2); // All seeds in this file are arbitrary.
    return forSomeFiles(dataDir, (path) => flipByte(path, random));
  },
  "is of another cluster": async ({ instance }) => {
    await instance.data.removeData(SCRATCH);
    await instance.bootstrap.initialize();
  },
};

// In both tests, each step corrupts the clone that the previous one has made.
Deno.test("a clone beside the old data", (t) =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b", QUIET);
    await clone(target, source);

    for (const [description, corrupt] of Object.entries(CORRUPTIONS)) {
      await t.step(`equals its source, without touching old data that ${description}`, async () => {
        await target.instance.data.dropOld(SCRATCH);
        await corrupt(target, source);
        const oldFiles = await digestsOf(target.dataDir);

        await clone(target, source);

        await assertSameFiles(target, source);
        // The clone has renamed the old data directory.
        assertEquals(await digestsOf(`${target.dataDir}.pgraft-old`), oldFiles);
      });
    }
    await t.step("runs as a valid standby", () => assertValidStandby(target, source));
  }));

Deno.test("a clone in place", (t) =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b", QUIET);
    await clone(target, source);

    for (const [description, corrupt] of Object.entries(CORRUPTIONS)) {
      await t.step(`equals its source if the old data ${description}`, async () => {
        await target.instance.data.dropOld(SCRATCH);
        await corrupt(target, source);

        await cloneInPlace(target, source);

        await assertSameFiles(target, source);
      });
    }
    await t.step("runs as a valid standby", () => assertValidStandby(target, source));
  }));

/** Starts a source with only the catalogs, and clones it. The test may make the clone's directories unreadable. */
async function createSmallClone(kit: InstanceKit): Promise<{ source: TestInstance; target: TestInstance }> {
  const source = await kit.primary("a", QUIET);
  const target = await kit.make("b", QUIET);
  kit.defer(() => tryTool(["chmod", "-R", "u+rwx", kit.root]));
  await clone(target, source);
  return { source, target };
}

// Here and below, the numbered files in base/1 are catalogs of template1, which every source has.
Deno.test("a clone in place never writes through a link", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b");
    await clone(target, source);
    const outside = join(kit.root, "outside");
    const outsideFiles = ["hard", "soft", "directory/1259"].map((name) => join(outside, name));
    await Deno.mkdir(join(outside, "directory"), { recursive: true });
    for (const path of outsideFiles) await Deno.writeTextFile(path, "kept");
    await runInDataDir(target, `ln -f ${outside}/hard ${await fileOf(source, "orders")}`);
    await runInDataDir(target, `ln -sf ${outside}/soft base/1/1259`);
    await runInDataDir(target, `rm -r pg_multixact; ln -s ${outside}/directory pg_multixact`);

    await cloneInPlace(target, source);

    await assertSameFiles(target, source);
    for (const path of outsideFiles) assertEquals(await Deno.readTextFile(path), "kept");
  }));

Deno.test("a clone in place replaces entries that it cannot overwrite", () =>
  withInstances(async (kit) => {
    const { source, target } = await createSmallClone(kit);
    await runInDataDir(
      target,
      `rm -r pg_xact; echo > pg_xact              # A file in place of a directory.
       rm base/1/1249; mkdir -p base/1/1249/deep  # A directory in place of a file.
       rm base/1/1255; mkfifo base/1/1255         # A FIFO in place of a file.
       chmod 0 base/1/1247                        # An unreadable file.`,
    );

    await cloneInPlace(target, source);

    await assertSameFiles(target, source);
  }));

Deno.test("a clone in place removes a directory that the source lacks", () =>
  withInstances(async (kit) => {
    const { source, target } = await createSmallClone(kit);
    await Deno.mkdir(join(target.dataDir, "base/99"));

    await cloneInPlace(target, source);

    assert(!await pathExists(join(target.dataDir, "base/99")));
  }));

/** A directory without permissions stands for one that root owns. PostgreSQL's user cannot delete its file. */
const ADD_FULL_LOST_AND_FOUND = "mkdir lost+found; touch lost+found/file; chmod 0 lost+found";

/** Scripts that add what PostgreSQL's user cannot simply delete. */
const LEFTOVERS: Readonly<Record<string, string>> = {
  "an empty lost+found": "mkdir -m 0 lost+found pg_wal/lost+found",
  "a lost+found with files": ADD_FULL_LOST_AND_FOUND,
  "names that are not UTF-8": `for directory in . base/1 pg_tblspc; do touch "$directory/$(printf 'a\\377')"; done`,
};

for (const [description, script] of Object.entries(LEFTOVERS)) {
  Deno.test(`a clone in place succeeds in a directory with ${description}`, () =>
    withInstances(async (kit) => {
      const { source, target } = await createSmallClone(kit);
      await runInDataDir(target, script);

      await cloneInPlace(target, source);

      // If lost+found remains, the comparison must be able to read it, and find it empty.
      await tryTool(["chmod", "u+rwx", join(target.dataDir, "lost+found")]);
      await tryTool(["rm", "-f", join(target.dataDir, "lost+found/file")]);
      await assertSameFiles(target, source);
    }));
}

Deno.test("dropOld() deletes old data that has an empty, unreadable lost+found", () =>
  withInstances(async (kit) => {
    const { source, target } = await createSmallClone(kit);
    await Deno.mkdir(join(target.dataDir, "lost+found"), { mode: 0 });
    await clone(target, source);

    await target.instance.data.dropOld(SCRATCH);

    // The old data has this name while it is being deleted.
    assert(!await pathExists(`${target.dataDir}.pgraft-dropped`));
  }));

Deno.test("old data with an undeletable directory is reduced to that directory, without an error", () =>
  withInstances(async (kit) => {
    const { source, target } = await createSmallClone(kit);
    await runInDataDir(target, ADD_FULL_LOST_AND_FOUND);
    await clone(target, source);

    await target.instance.data.dropOld(SCRATCH);
    await target.instance.data.clearLeftovers();

    // pgraft's leftovers are beside the data directory, with names such as b.pgraft-old.
    const [remains = "", ...others] = (await listNames(kit.root)).filter((name) => name.includes(".pgraft-"));
    assertEquals(await listNames(join(kit.root, remains)), ["lost+found"]);
    assertEquals(others, []);
  }));

Deno.test("a resumed clone reuses the blocks that had arrived", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b");
    const interruption = new AbortController();
    const onProgress = ({ doneBytes }: CloneProgress): void => {
      if (doneBytes >= 16 * MB) interruption.abort();
    };
    const { signal } = interruption;
    await assertRejects(() => target.instance.rejoin.clone({ ...cloneFrom(source), signal, onProgress }));

    const { totalBytes, sentBytes } = await clone(target, source);

    const reusedBytes = totalBytes - sentBytes;
    assertGreater(reusedBytes, 8 * MB, "It has reused less than half of the 16 MB");
  }));

/** Clones, and returns how many blocks of one file the source has sent. */
async function countSentBlocks(target: TestInstance, source: TestInstance, file: string): Promise<number> {
  let plan = new Uint8Array();
  let count = 0;
  const counting = rewriting(({ header, data }) => {
    if (header.type === "begin") plan = data;
    if (header.type !== "blocks") return { header, data };
    for (const [at, { path }] of rangesOf(plan, header.batch).entries()) {
      if (path === file) count += header.ranges[at]?.sent.length ?? 0;
    }
    return { header, data };
  });
  await clone(target, source, counting);
  return count;
}

async function countZeroBlocks(path: string): Promise<number> {
  const content = await Deno.readFile(path);
  const blocks = Array.from({ length: blockCount(content.length) }, (_, index) => blockOf(content, index));
  return blocks.filter(isAllZeros).length;
}

Deno.test("a clone receives only the block that differs", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b");
    await clone(target, source);
    const table = await fileOf(source, "orders");
    await flipByte(join(target.dataDir, table), seededRandom(3));

    // Only the table's blocks are counted, because any query can set hint bits in the catalogs.
    const sentBlocks = await countSentBlocks(target, source, table);

    // Since version 16, a table may end in unused pages. A block of zeros counts as a hole, and is always sent.
    assertEquals(sentBlocks, 1 + await countZeroBlocks(join(source.dataDir, table)));
    await assertSameFiles(target, source);
  }));

/** Clones into an empty directory. Returns the bytes that crossed the link, and their size without compression. */
async function measureClone(
  target: TestInstance,
  source: TestInstance,
  { offersZstd }: { readonly offersZstd: boolean },
): Promise<{ readonly linkBytes: number; readonly plainBytes: number }> {
  async function* filterRequests(requests: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array<ArrayBuffer>> {
    for await (const { header, data } of decodeDataFrames<ReceiverMessage>(requests)) {
      if (offersZstd || header.type !== "accepts_zstd") yield encodeDataFrame(header, data);
    }
  }
  const measured = { linkBytes: 0, plainBytes: 0 };
  const counting = rewriting((frame) => {
    measured.linkBytes += frame.data.length;
    return frame;
  });
  const options = cloneFrom(source, counting);
  await target.instance.rejoin.clone({
    ...options,
    openBackup: (requests, signal) => options.openBackup(ReadableStream.from(filterRequests(requests)), signal),
    onProgress: ({ sentBytes }) => measured.plainBytes = sentBytes,
  });
  return measured;
}

Deno.test("a source compresses for a receiver that offers zstd", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b", QUIET);

    const { linkBytes, plainBytes } = await measureClone(target, source, { offersZstd: true });

    // The bound is loose: each row of `orders` repeats one text ten times, and its pages are half empty.
    const compressionRatio = plainBytes / linkBytes;
    assertGreater(compressionRatio, 4);
    await assertSameFiles(target, source);
  }));

Deno.test("a source does not compress for an older receiver that does not offer zstd", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b", QUIET);

    const { linkBytes, plainBytes } = await measureClone(target, source, { offersZstd: false });

    // The link carries the blocks at their full size, and other data such as the plan besides.
    assertGreater(linkBytes, plainBytes);
    await assertSameFiles(target, source);
  }));

type Tamper = (compressed: Uint8Array<ArrayBuffer>) => Uint8Array<ArrayBuffer>;

const TAMPERINGS: Readonly<Record<string, Tamper>> = {
  "has a wrong byte": (data) => {
    const middle = Math.floor(data.length / 2);
    return data.with(middle, ~(data[middle] ?? 0));
  },
  "expands to more than any batch": () => Uint8Array.from(zstdCompressSync(new Uint8Array(8 * MB))),
};

/** A link that tampers with each batch that has only blocks of this file. */
function tamperingWithBlocks(file: string, tamper: Tamper): Link {
  let plan = new Uint8Array();
  return rewriting(({ header, data }) => {
    if (header.type === "begin") plan = data;
    if (header.type !== "blocks") return { header, data };
    if (rangesOf(plan, header.batch).some(({ path }) => path !== file)) return { header, data };
    const invalid = tamper(data);
    const ranges = header.ranges.map((range) => ({ ...range, compressedBytes: invalid.length }));
    return { header: { ...header, ranges }, data: invalid };
  });
}

function tamperingWithWal(tamper: Tamper): Link {
  return rewriting(({ header, data }) => ({ header, data: header.type === "wal" ? tamper(data) : data }));
}

for (const [description, tamper] of Object.entries(TAMPERINGS)) {
  Deno.test(`compressed data that ${description}`, (t) =>
    withInstances(async (kit) => {
      const source = await sourceWithOrders(kit);
      const table = await fileOf(source, "orders");
      const target = await kit.make("b", QUIET);

      await t.step("fails the clone with the name of the table's file", async () => {
        const error = await assertRejects(
          () => clone(target, source, tamperingWithBlocks(table, tamper)),
          InstanceError,
        );

        assertStringIncludes(error.message, `compressed data received for "${table}`);
        assertEquals(await target.instance.data.inspect(), { kind: "empty" });
      });

      await t.step("fails the clone with the name of the WAL file", async () => {
        const error = await assertRejects(() => clone(target, source, tamperingWithWal(tamper)), InstanceError);

        assertStringIncludes(error.message, 'compressed data received for "pg_wal/');
        assertEquals(await target.instance.data.inspect(), { kind: "empty" });
      });

      await t.step("does not spoil the clone that follows those attempts", async () => {
        await clone(target, source);

        await assertSameFiles(target, source);
      });
    }));
}

/** Statements that shrink, drop, move, extend and create files of a source that has already listed them. */
const CHANGES = [
  "delete from public.orders where id > 4000",
  "vacuum public.orders",
  "drop table public.dropped",
  "truncate public.truncated",
  "alter table public.moved set tablespace space",
  "insert into public.orders select id, 'new' from generate_series(5000, 9000) as id",
  "create index on public.orders (note)",
  "vacuum full pg_class",
  "checkpoint",
];

/** Starts a source with the tables that {@linkcode CHANGES} needs, and a target with an outdated clone of it. */
async function prepareChanges(kit: InstanceKit): Promise<{ source: TestInstance; target: TestInstance }> {
  const source = await sourceWithOrders(kit);
  await Deno.mkdir(join(kit.root, "space"));
  await run(source, `create tablespace space location '${join(kit.root, "space")}'`);
  for (const name of ["dropped", "truncated", "moved", "outdated"]) {
    await run(source, CREATE_ORDERS.replace("orders", name));
  }
  const target = await kit.make("b", QUIET);
  await clone(target, source);
  // Row locks change pages but no row. They precede the backup, so replay cannot make up for a missed block.
  await run(source, "select from public.outdated for key share");
  return { source, target };
}

/** Clones in place, and runs the next `perFrame` of the changes before each frame. The first frame is the plan. */
async function cloneDuringChanges(
  target: TestInstance,
  source: TestInstance,
  { perFrame }: { readonly perFrame: number },
): Promise<void> {
  const pending = [...CHANGES];
  const changing = rewriting(async (frame) => {
    await run(source, ...pending.splice(0, perFrame));
    return frame;
  });
  await cloneInPlace(target, source, changing);
  assertEquals(pending, [], "The clone has ended before the last change");
}

Deno.test("a clone follows tables that change after their files are listed, and before they are read", () =>
  withInstances(async (kit) => {
    const { source, target } = await prepareChanges(kit);
    const droppedFile = join(target.dataDir, await fileOf(source, "dropped"));
    const shrunkFile = join(target.dataDir, await fileOf(source, "orders"));

    await cloneDuringChanges(target, source, { perFrame: CHANGES.length });

    assert(!await pathExists(droppedFile));
    const { size } = await Deno.stat(shrunkFile);
    // CHANGES deletes 14,000 of the 18,000 rows, and then adds 4,001 short ones.
    assert(size < 8 * MB, `The table of 13 MB still has ${size} bytes`);
    await assertValidStandby(target, source);
  }));

Deno.test("a clone is consistent if tables change while their files are read", () =>
  withInstances(async (kit) => {
    const { source, target } = await prepareChanges(kit);

    await cloneDuringChanges(target, source, { perFrame: 1 });

    await assertValidStandby(target, source);
  }));

Deno.test("a corrupt page that both a standby and its clone have", (t) =>
  withInstances(async (kit) => {
    const primary = await sourceWithOrders(kit);
    const standby = await kit.standby("s", primary, QUIET);
    const target = await kit.make("b", QUIET);
    await clone(target, standby);
    const table = await fileOf(primary, "orders");
    // The same seed flips the same byte.
    for (const { dataDir } of [standby, target]) await flipByte(join(dataDir, table), seededRandom(4));

    await t.step("fails a clone from that standby, although no block differs", async () => {
      await assertRejects(() => clone(target, standby), InstanceError, table);
    });

    await t.step("is then repaired by a clone from the primary, without a full copy", async () => {
      const { sentBytes, totalBytes } = await clone(target, primary);

      // A quarter is an arbitrary bound, far from a full copy.
      assert(sentBytes < totalBytes / 4, `It has sent ${sentBytes} of ${totalBytes} bytes`);
      await assertValidStandby(target, primary);
    });
  }));

/** The options of a clone that only pg_basebackup can complete, because pgraft's own stream breaks at once. */
function onlyByBaseBackup(source: TestInstance): CloneOptions {
  return firstCloneFrom(source, cutBefore("begin"));
}

const NEEDS_BASE_BACKUP = { ignore: !PROGRAMS.hasBaseBackup };

Deno.test(
  "pg_basebackup is used only while the target has no data",
  NEEDS_BASE_BACKUP,
  () =>
    withInstances(async (kit) => {
      const source = await sourceWithOrders(kit);
      const { instance } = await kit.make("b", QUIET);

      await instance.rejoin.clone(onlyByBaseBackup(source));

      // Now that the target has data, the same options lead to pgraft's own stream, and so to its broken link.
      await assertRejects(() => instance.rejoin.clone(onlyByBaseBackup(source)), InstanceError, "The link broke");
    }),
);

Deno.test(
  "a clone reuses the files of a pg_basebackup that has failed on a corrupt page",
  NEEDS_BASE_BACKUP,
  () =>
    withInstances(async (kit) => {
      const source = await sourceWithOrders(kit);
      const target = await kit.make("b", QUIET);
      const table = await fileOf(source, "orders");
      const intact = await Deno.readFile(join(source.dataDir, table));
      // Any bytes of a row would do. The rows of the first page end at offset 8192.
      const damageStart = 8000;
      const damageEnd = 8050;
      await Deno.writeFile(join(source.dataDir, table), intact.slice().fill(0xff, damageStart, damageEnd));
      // Unlike cloneFrom(), firstCloneFrom() lets the clone use pg_basebackup.
      await assertRejects(() => target.instance.rejoin.clone(firstCloneFrom(source)), InstanceError, table);
      assertEquals(await target.instance.data.inspect(), { kind: "empty" });
      await Deno.writeFile(join(source.dataDir, table), intact);

      const { sentBytes, totalBytes } = await clone(target, source);

      const reusedBytes = totalBytes - sentBytes;
      // The bound is arbitrary, and less than the 13 MB of `orders` alone.
      assertGreater(reusedBytes, 8 * MB);
      await assertValidStandby(target, source);
    }),
);

Deno.test("pg_basebackup uses server-side compression on PostgreSQL 15 and later", {
  ignore: !PROGRAMS.hasBaseBackup || PROGRAMS.major < 15,
}, () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a", { parameters: new Map([["log_replication_commands", "on"]]) });
    const target = await kit.make("b");

    await target.instance.rejoin.clone(onlyByBaseBackup(source));

    const serverLog = await Deno.readTextFile(join(source.options.runDir, "server.log"));
    assertStringIncludes(serverLog, "COMPRESSION 'zstd'");
  }));

async function run({ instance }: TestInstance, ...statements: string[]): Promise<void> {
  for (const statement of statements) await instance.query(statement, [], LIMIT);
}

/** Starts an idle primary with the table `orders`, whose pages are all on disk. */
async function sourceWithOrders(kit: InstanceKit): Promise<TestInstance> {
  const source = await kit.primary("a", QUIET);
  await run(source, CREATE_ORDERS, "alter table public.orders add primary key (id)", "vacuum freeze", "checkpoint");
  await source.instance.slots.setSlots(["pgraft_b"]);
  return source;
}

/** The path of a table's file, relative to the data directory. */
async function fileOf({ instance }: TestInstance, table: string): Promise<string> {
  const [row] = await instance.query<{ path: string }>(`select pg_relation_filepath('public.${table}') as path`);
  return present(row, "a row").path;
}

/** Clones, and returns the final progress. Of its `totalBytes`, only `sentBytes` had to come from the source. */
async function clone(target: TestInstance, source: TestInstance, link?: Link): Promise<CloneProgress> {
  const samples: CloneProgress[] = [];
  await target.instance.rejoin.clone({ ...cloneFrom(source, link), onProgress: (sample) => samples.push(sample) });
  return present(samples.at(-1), "any progress");
}

/** Gives up the target's data, so that the clone overwrites those files instead of being built beside them. */
async function cloneInPlace(target: TestInstance, source: TestInstance, link?: Link): Promise<void> {
  await target.instance.data.recycle(SCRATCH);
  await clone(target, source, link);
}

/** The digest of each file that a backup would include. */
async function digestsOf(dataDir: string): Promise<Map<string, string>> {
  const digests = new Map<string, string>();
  for (const { path } of (await listBackup(dataDir)).files) {
    digests.set(path, hash("sha256", await Deno.readFile(join(dataDir, path))));
  }
  return digests;
}

/** Compares a clone that has not started yet with an idle source. Configuration and pg_control differ by design. */
async function assertSameFiles(target: TestInstance, source: TestInstance): Promise<void> {
  const dataFilesOf = async ({ dataDir }: TestInstance): Promise<Map<string, string>> =>
    new Map([...await digestsOf(dataDir)].filter(([path]) => !/\.conf$|pg_control$/.test(path)));
  assertEquals(await dataFilesOf(target), await dataFilesOf(source));
}

/**
 * Starts a clone as a standby, and checks its rows, its tables and indexes, its page LSNs and its checksums. Only the
 * LSNs reveal an outdated page whose rows are still right. Both servers are stopped afterwards.
 */
async function assertValidStandby(target: TestInstance, primary: TestInstance): Promise<void> {
  const binary = (name: string): string => join(PROGRAMS.dir, name);
  // A build from npm lacks these tools.
  const hasTools = await pathExists(binary("pg_amcheck"));
  if (hasTools) await run(primary, "create extension if not exists amcheck");
  await target.instance.files.render(following(primary, "b"));
  await target.instance.start();
  await waitUntil("the clone has caught up", () => hasReplayedAll(target, primary));
  assertEquals(await target.instance.query(ALL_ROWS, [], LIMIT), await primary.instance.query(ALL_ROWS, [], LIMIT));

  const login = ["-h", target.instance.data.socketDir, "-p", String(target.port), "-U", "postgres"];
  if (hasTools) await runTool([binary("pg_amcheck"), ...login, "--heapallindexed", "postgres"]);
  await assertSamePageLsns(target, primary);
  if (hasTools) await runTool([binary("pg_checksums"), "--check", target.dataDir]);
}

/** Stops a primary and its standby at the same WAL position, and compares the LSN of each page. */
async function assertSamePageLsns(standby: TestInstance, primary: TestInstance): Promise<void> {
  // The primary waits until the standby has received its shutdown checkpoint.
  await primary.instance.stop("fast");
  await waitUntil("the standby has replayed all WAL", async () => {
    const replayed = "select where pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn()";
    return (await standby.instance.query(replayed)).length > 0;
  });
  await standby.instance.stop("fast");

  const actual = await pageLsnsOf(standby);
  const expected = await pageLsnsOf(primary);
  const pages = new Set([...actual.keys(), ...expected.keys()]);
  assertGreater(pages.size, 1000, "Too few pages were found for a meaningful comparison");
  assertEquals([...pages].filter((page) => actual.get(page) !== expected.get(page)), [], "pages with another LSN");
}

/** The LSN of each page of the tables and indexes, by file. Pages that were never used are left out. */
async function pageLsnsOf({ dataDir }: TestInstance): Promise<Map<string, string>> {
  const lsns = new Map<string, string>();
  for (const { path } of (await listBackup(dataDir)).files) {
    if (!MAIN_FORK.test(path) || !/^(?:base|global|pg_tblspc)\//.test(path)) continue;
    const content = dataViewOf(await Deno.readFile(join(dataDir, path)));
    for (let offset = 0; offset < content.byteLength; offset += DATA_PAGE_BYTES) {
      // A page begins with its LSN, as two little-endian halves.
      const lsn = content.getUint32(offset, true) * 2 ** 32 + content.getUint32(offset + 4, true);
      if (lsn !== 0) lsns.set(`page ${offset / DATA_PAGE_BYTES} of ${path}`, formatLsn(lsn));
    }
  }
  return lsns;
}

/** Changes one byte of a file, and neither its size nor its time. */
async function flipByte(path: string, random: Random): Promise<void> {
  const { atime, mtime } = await Deno.stat(path);
  const content = await Deno.readFile(path);
  const at = randomBelow(random, content.length);
  await Deno.writeFile(path, content.fill(~(content[at] ?? 0), at, at + 1));
  await Deno.utime(path, atime ?? 0, mtime ?? 0);
}

/** Does something to about every fifth file of a directory, and to every large one. */
async function forSomeFiles(dataDir: string, change: (path: string, bytes: number) => Promise<unknown>): Promise<void> {
  const random = seededRandom(1);
  for (const { path, bytes } of (await listBackup(dataDir)).files) {
    const isChosen = bytes > MB || randomBelow(random, 5) === 0;
    if (isChosen && bytes > 0 && path !== "global/pg_control") await change(join(dataDir, path), bytes);
  }
}

/** Runs a shell script in a server's data directory. */
async function runInDataDir({ dataDir }: TestInstance, script: string): Promise<void> {
  await runTool(["sh", "-ec", script], { cwd: dataDir });
}
