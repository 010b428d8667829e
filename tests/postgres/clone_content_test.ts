/**
 * A mistake in the comparison of blocks would corrupt a standby silently. So each test here starts a clone from a
 * directory with wrong content, and then checks every byte of the result, or lets PostgreSQL's own tools check it.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertRejects, assertStringIncludes } from "@std/assert";
import { hash } from "node:crypto";
import { dirname, join } from "node:path";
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
  type CloneProgress,
  type DataFrame,
  decodeDataFrames,
  encodeDataFrame,
  InstanceError,
  listBackup,
} from "../../pg/instance/mod.ts";
import { DATA_PAGE_BYTES } from "../../pg/instance/clone/pages.ts";
import {
  blockCount,
  blockOf,
  isAllZeros,
  rangesOf,
  type ReceiverMessage,
  type SourceMessage,
} from "../../pg/instance/clone/protocol.ts";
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

const invalidCompressionMessage = (path: string): string => `compressed data received for "${path}`;

const MB = 1024 * 1024;
/** A file of a relation's main fork. Changes to the other forks are not all logged. */
const MAIN_FORK = /\/\d+(?:\.\d+)?$/;
const LIMIT = { timeoutMs: LIMIT_MS };
/** Without background work, the files of a source stay as they are. */
const QUIET = { parameters: new Map([["autovacuum", "off"]]) };
/** Its 13 MB span several batches. */
const CREATE_ORDERS = `create table public.orders with (fillfactor = 50) as
  select id, repeat(md5(id::text), 10) as note from generate_series(1, 18000) as id`;
const ALL_ROWS = `select string_agg(
    relname || query_to_xml(format('select md5(string_agg(t::text, '''' order by t::text)) from %s as t', oid::regclass),
      true, true, '')::text, '' order by relname) as rows
  from pg_class where relnamespace = 'public'::regnamespace and relkind = 'r'`;

async function run({ instance }: TestInstance, ...statements: string[]): Promise<void> {
  for (const statement of statements) await instance.query(statement, [], LIMIT);
}

async function sourceWithOrders(kit: InstanceKit): Promise<TestInstance> {
  const source = await kit.primary("a", QUIET);
  await run(source, CREATE_ORDERS, "alter table public.orders add primary key (id)", "vacuum freeze", "checkpoint");
  await source.instance.slots.setSlots(["pgraft_b"]);
  return source;
}

async function fileOf({ instance }: TestInstance, table: string): Promise<string> {
  const [row] = await instance.query<{ path: string }>(`select pg_relation_filepath('public.${table}') as path`);
  return present(row, "a row").path;
}

/** The digest of each file that a backup would include. */
async function digestsOf(dataDir: string): Promise<Map<string, string>> {
  const digests = new Map<string, string>();
  for (const { path } of (await listBackup(dataDir)).files) {
    digests.set(path, hash("sha256", await Deno.readFile(join(dataDir, path))));
  }
  return digests;
}

/** Clones, and returns the final progress. */
async function clone(target: TestInstance, source: TestInstance, link?: Link): Promise<CloneProgress> {
  const samples: CloneProgress[] = [];
  await target.instance.rejoin.clone({ ...cloneFrom(source, link), onProgress: (sample) => samples.push(sample) });
  return present(samples.at(-1), "any progress");
}

/** Compares a clone that has not started yet with an idle source. Configuration and pg_control differ by design. */
async function assertSameFiles(target: TestInstance, source: TestInstance): Promise<void> {
  const dataFilesOf = async ({ dataDir }: TestInstance): Promise<Map<string, string>> =>
    new Map([...await digestsOf(dataDir)].filter(([path]) => !/\.conf$|pg_control$/.test(path)));
  assertEquals(await dataFilesOf(target), await dataFilesOf(source));
}

/** The LSN of each page of the tables and indexes, by file. Pages that were never used are left out. */
async function pageLsnsOf({ dataDir }: TestInstance): Promise<Map<string, string>> {
  const lsns = new Map<string, string>();
  for (const { path } of (await listBackup(dataDir)).files) {
    if (!MAIN_FORK.test(path) || !/^(?:base|global|pg_tblspc)\//.test(path)) continue;
    const content = dataViewOf(await Deno.readFile(join(dataDir, path)));
    for (let offset = 0; offset < content.byteLength; offset += DATA_PAGE_BYTES) {
      const lsn = content.getUint32(offset, true) * 2 ** 32 + content.getUint32(offset + 4, true);
      if (lsn !== 0) lsns.set(`page ${offset / DATA_PAGE_BYTES} of ${path}`, formatLsn(lsn));
    }
  }
  return lsns;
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

  const [actual, expected] = [await pageLsnsOf(standby), await pageLsnsOf(primary)];
  const pages = new Set([...actual.keys(), ...expected.keys()]);
  assertGreater(pages.size, 1000);
  assertEquals([...pages].filter((page) => actual.get(page) !== expected.get(page)), [], "pages with another LSN");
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

type Corruption = (target: TestInstance, source: TestInstance, kit: InstanceKit) => Promise<void>;

/** Ways to turn a fresh clone into a directory with wrong content. */
const CORRUPTIONS: Readonly<Record<string, Corruption>> = {
  "stale": async (_target, source) => {
    const changes = ["update public.orders set note = note || 'x' where id % 500 = 0", "vacuum full pg_class"];
    await run(source, ...changes, "vacuum freeze");
  },
  "diverged": async (target) => {
    await target.instance.files.render(STANDALONE);
    await target.instance.start();
    await target.instance.promote(LIMIT);
    await run(target, "update public.orders set id = -id where id % 3 = 0", "create table public.own as select 1");
    await target.instance.stop("fast");
  },
  "truncated": ({ dataDir }) => forSomeFiles(dataDir, (path, bytes) => Deno.truncate(path, Math.floor(bytes / 3))),
  "extended": ({ dataDir }) => forSomeFiles(dataDir, (path) => Deno.writeTextFile(path, "more", { append: true })),
  "damaged with unchanged sizes and times": ({ dataDir }) => {
    const random = seededRandom(2);
    return forSomeFiles(dataDir, (path) => flipByte(path, random));
  },
  "of another cluster": async ({ instance }) => {
    await instance.data.removeData({ kind: "scratch" });
    await instance.bootstrap.initialize();
  },
};

for (const isInPlace of [false, true]) {
  Deno.test(`a clone ${isInPlace ? "over" : "beside"} a directory with wrong content equals its source`, () =>
    withInstances(async (kit) => {
      const source = await sourceWithOrders(kit);
      const target = await kit.make("b", QUIET);
      const { data } = target.instance;
      await clone(target, source);

      for (const [description, corrupt] of Object.entries(CORRUPTIONS)) {
        await data.dropOld({ kind: "scratch" });
        await corrupt(target, source, kit);
        const before = await digestsOf(data.path);
        // Recycling hands the old files to the next clone, which then overwrites them in place.
        if (isInPlace) await data.recycle({ kind: "scratch" });

        await clone(target, source);

        await assertSameFiles(target, source);
        if (!isInPlace) assertEquals(await digestsOf(`${data.path}.pgraft-old`), before, description);
      }
      await assertValidStandby(target, source);
    }));
}

Deno.test("a clone in place never writes through a link, and replaces entries of the wrong type", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b");
    const { data } = target.instance;
    await clone(target, source);
    const table = await fileOf(source, "orders");
    // Plant links to outside files, swap files with directories, and add a FIFO and an unreadable file.
    await runTool([
      "sh",
      "-ec",
      `cd "$0"; mkdir ../outside ../outside/database
      for name in hard soft database/1259; do echo kept > ../outside/$name; done
      ln -f ../outside/hard ${table}; ln -sf "$0/../outside/soft" base/1/1259
      rm -r pg_xact; echo > pg_xact; rm -r pg_multixact; ln -s "$0/../outside/database" pg_multixact
      rm base/1/1249 base/1/1255; mkdir -p base/1/1249/deep base/99; mkfifo base/1/1255; chmod 0 base/1/1247`,
      data.path,
    ]);
    await data.recycle({ kind: "scratch" });

    await clone(target, source);

    await assertSameFiles(target, source);
    assert(!await pathExists(data.file("base/99")));
    for (const name of ["hard", "soft", "database/1259"]) {
      assertEquals(await Deno.readTextFile(join(kit.root, "outside", name)), "kept\n");
    }
  }));

/** What PostgreSQL's user cannot simply delete. A directory without permissions stands for one that root owns. */
const LEFTOVERS: Readonly<Record<string, string>> = {
  "an empty lost+found": "mkdir -m 0 lost+found pg_wal/lost+found",
  "a lost+found with files": "mkdir lost+found; touch lost+found/file; chmod 0 lost+found",
  "names that are not UTF-8": `for directory in . base/1 pg_tblspc; do touch "$directory/$(printf 'a\\377')"; done`,
};

for (const [description, script] of Object.entries(LEFTOVERS)) {
  Deno.test(`a clone in place succeeds in a directory with ${description}`, () =>
    withInstances(async (kit) => {
      const source = await kit.primary("a", QUIET);
      const target = await kit.make("b", QUIET);
      kit.defer(() => tryTool(["chmod", "-R", "u+rwx", kit.root]));
      await clone(target, source);
      await runTool(["sh", "-ec", `cd "$0"; ${script}`, target.dataDir]);

      await target.instance.data.recycle({ kind: "scratch" });
      await clone(target, source);

      // A backup does not pass over an unreadable directory.
      await tryTool(["chmod", "u+rwx", join(target.dataDir, "lost+found")]);
      await tryTool(["rm", "-f", join(target.dataDir, "lost+found/file")]);
      await assertSameFiles(target, source);
    }));
}

Deno.test("replaced data is deleted although it has an empty lost+found that is not readable", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a", QUIET);
    const target = await kit.make("b", QUIET);
    kit.defer(() => tryTool(["chmod", "-R", "u+rwx", kit.root]));
    await clone(target, source);
    await Deno.mkdir(join(target.dataDir, "lost+found"), { mode: 0 });
    await clone(target, source);

    await target.instance.data.dropOld({ kind: "scratch" });

    assert(!await pathExists(`${target.dataDir}.pgraft-dropped`));
  }));

Deno.test("replaced data with undeletable files is reduced to those, and does not fail later clones", () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a", QUIET);
    const target = await kit.make("b", QUIET);
    kit.defer(() => tryTool(["chmod", "-R", "u+rwx", kit.root]));
    await clone(target, source);
    await runTool(["sh", "-ec", `cd "$0"; ${LEFTOVERS["a lost+found with files"]}`, target.dataDir]);
    await clone(target, source);

    await target.instance.data.dropOld({ kind: "scratch" });
    await target.instance.data.clearLeftovers();

    const parent = dirname(target.dataDir);
    const leftovers = (await listNames(parent)).filter((name) => name.includes(".pgraft-"));
    assertEquals(await Promise.all(leftovers.map((name) => listNames(join(parent, name)))), [["lost+found"]]);
  }));

Deno.test("a clone receives only the blocks that differ, and a resumed one only the missing blocks", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b");
    const interruption = new AbortController();
    const onProgress = ({ doneBytes }: CloneProgress): void => {
      if (doneBytes >= 16 * MB) interruption.abort();
    };
    const { signal } = interruption;
    await assertRejects(() => target.instance.rejoin.clone({ ...cloneFrom(source), signal, onProgress }));

    // The resumed clone reuses at least 8 of the 16 MB that had arrived.
    const resumed = await clone(target, source);
    assertGreater(resumed.totalBytes - 8 * MB, resumed.sentBytes);

    // Only the table's blocks are counted, because any query can set hint bits in the catalogs.
    const table = await fileOf(source, "orders");
    await flipByte(join(target.dataDir, table), seededRandom(3));
    let plan = new Uint8Array();
    let sentBlocks = 0;
    const counting = rewriting(({ header, data }) => {
      if (header.type === "begin") plan = data;
      if (header.type !== "blocks") return { header, data };
      for (const [at, { path }] of rangesOf(plan, header.batch).entries()) {
        if (path === table) sentBlocks += header.ranges[at]?.sent.length ?? 0;
      }
      return { header, data };
    });

    await clone(target, source, counting);

    // Since version 16, a table may end in unused pages. A block of zeros counts as a hole, and is always sent.
    const content = await Deno.readFile(join(source.dataDir, table));
    const blocks = Array.from({ length: blockCount(content.length) }, (_, index) => blockOf(content, index));
    assertEquals(sentBlocks, 1 + blocks.filter(isAllZeros).length);
    await assertSameFiles(target, source);
  }));

/** Clones into an empty directory. Returns the bytes that crossed the link, and what they stand for. */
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

Deno.test("a source compresses with zstd only if the receiver offers it", () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const [current, older] = [await kit.make("b", QUIET), await kit.make("c", QUIET)];

    const compressed = await measureClone(current, source, { offersZstd: true });
    await assertSameFiles(current, source);
    const plain = await measureClone(older, source, { offersZstd: false });
    await assertSameFiles(older, source);

    assertGreater(compressed.plainBytes / 4, compressed.linkBytes);
    assertGreater(plain.linkBytes, plain.plainBytes);
  }));

type Frame = DataFrame<SourceMessage>;

/** Ways to make compressed data invalid. The second is a few hundred bytes that stand for 8 MB. */
const INVALID_DATA: Readonly<Record<string, (data: Uint8Array<ArrayBuffer>) => Uint8Array<ArrayBuffer>>> = {
  "damaged": (data) => data.with(data.length >> 1, ~(data[data.length >> 1] ?? 0)),
  "too large": () => Uint8Array.from(zstdCompressSync(new Uint8Array(8 * MB))),
};

for (const [description, invalidate] of Object.entries(INVALID_DATA)) {
  Deno.test(`compressed blocks or WAL that are ${description} fail the attempt, and the error names the file`, () =>
    withInstances(async (kit) => {
      const source = await sourceWithOrders(kit);
      const table = await fileOf(source, "orders");
      const target = await kit.make("b", QUIET);
      let plan = new Uint8Array();
      const inTable = ({ header, data }: Frame): Frame => {
        if (header.type === "begin") plan = data;
        if (header.type !== "blocks") return { header, data };
        const isOnlyTable = rangesOf(plan, header.batch).every(({ path }) => path === table);
        if (!isOnlyTable) return { header, data };
        const invalid = invalidate(data);
        const ranges = header.ranges.map((range) => ({ ...range, compressedBytes: invalid.length }));
        return { header: { ...header, ranges }, data: invalid };
      };
      const inWal = ({ header, data }: Frame): Frame => ({
        header,
        data: header.type === "wal" ? invalidate(data) : data,
      });

      const blocksError = await assertRejects(() => clone(target, source, rewriting(inTable)), InstanceError);
      const walError = await assertRejects(() => clone(target, source, rewriting(inWal)), InstanceError);

      assertStringIncludes(blocksError.message, invalidCompressionMessage(table));
      assertStringIncludes(walError.message, invalidCompressionMessage("pg_wal/"));
      assertEquals(await target.instance.data.inspect(), { kind: "empty" });
      await clone(target, source);
      await assertSameFiles(target, source);
    }));
}

/** Each runs while the source is between listing its files and reading them, or between two batches. */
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

for (const isSpread of [false, true]) {
  Deno.test(`a clone is consistent if tables change ${isSpread ? "while" : "before"} their files are read`, () =>
    withInstances(async (kit) => {
      const source = await sourceWithOrders(kit);
      await Deno.mkdir(join(kit.root, "space"));
      await run(source, `create tablespace space location '${join(kit.root, "space")}'`);
      for (const name of ["dropped", "truncated", "moved", "outdated"]) {
        await run(source, CREATE_ORDERS.replace("orders", name));
      }
      const dropped = await fileOf(source, "dropped");
      const target = await kit.make("b", QUIET);
      await clone(target, source);
      await target.instance.data.recycle({ kind: "scratch" });
      // Row locks change pages but no row. They precede the backup, so replay cannot make up for a missed block.
      await run(source, "select from public.outdated for key share");

      const changes = [...CHANGES];
      const changing = rewriting(async (frame) => {
        await run(source, ...changes.splice(0, isSpread ? 1 : changes.length));
        return frame;
      });
      await clone(target, source, changing);

      assertEquals(changes, []);
      if (!isSpread) {
        assert(!await pathExists(join(target.dataDir, dropped)));
        assertGreater(8 * MB, (await Deno.stat(join(target.dataDir, await fileOf(source, "orders")))).size);
      }
      await assertValidStandby(target, source);
    }));
}

Deno.test("a corrupt page fails a clone even if the receiver has the same page, and another source repairs it", () =>
  withInstances(async (kit) => {
    const primary = await sourceWithOrders(kit);
    const damaged = await kit.standby("s", primary, QUIET);
    const target = await kit.make("b", QUIET);
    await clone(target, damaged);
    const table = await fileOf(primary, "orders");
    for (const { dataDir } of [damaged, target]) await flipByte(join(dataDir, table), seededRandom(4));

    await assertRejects(() => clone(target, damaged), InstanceError, table);

    const { sentBytes, totalBytes } = await clone(target, primary);
    assertGreater(totalBytes / 4, sentBytes);
    await assertValidStandby(target, primary);
  }));

Deno.test("pg_basebackup is used only for a first clone, and a later clone reuses the files of a failed one", {
  ignore: !PROGRAMS.hasBaseBackup,
}, () =>
  withInstances(async (kit) => {
    const source = await sourceWithOrders(kit);
    const target = await kit.make("b", QUIET);
    const { data, rejoin } = target.instance;

    // With the agents' stream cut, only pg_basebackup can succeed. It is not used once there is data.
    const withoutStream = firstCloneFrom(source, cutBefore("begin"));
    await rejoin.clone(withoutStream);
    await assertRejects(() => rejoin.clone(withoutStream), InstanceError, "The link broke");

    // A corrupt page fails pg_basebackup.
    await data.removeData({ kind: "scratch" });
    const table = await fileOf(source, "orders");
    const original = await Deno.readFile(join(source.dataDir, table));
    await Deno.writeFile(join(source.dataDir, table), original.slice().fill(0xff, 8000, 8050));
    await assertRejects(() => rejoin.clone(firstCloneFrom(source)), InstanceError, table);
    assertEquals(await data.inspect(), { kind: "empty" });

    // After the repair, the next clone does not start from scratch.
    await Deno.writeFile(join(source.dataDir, table), original);
    const { sentBytes, totalBytes } = await clone(target, source);
    assertGreater(totalBytes - 8 * MB, sentBytes);
    await assertValidStandby(target, source);
  }));

Deno.test("pg_basebackup uses server-side compression on PostgreSQL 15 and later", {
  ignore: !PROGRAMS.hasBaseBackup || PROGRAMS.major < 15,
}, () =>
  withInstances(async (kit) => {
    const source = await kit.primary("a", { parameters: new Map([["log_replication_commands", "on"]]) });
    const target = await kit.make("b");

    // Without the agents' stream, only pg_basebackup can complete the clone.
    await target.instance.rejoin.clone(firstCloneFrom(source, cutBefore("begin")));

    const serverLog = await Deno.readTextFile(join(source.options.runDir, "server.log"));
    assertStringIncludes(serverLog, "COMPRESSION 'zstd'");
  }));
