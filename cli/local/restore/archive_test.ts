import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { listNames, pathExists, present } from "../../../base/mod.ts";
import {
  backupKeys,
  createCatalogEntry,
  createJsonObject,
  type ObjectStore,
  storedIdentityOf,
  updateKeptMarks,
  walFolderName,
  type WalHistory,
  WalWriter,
} from "../../../pg/backup/archive/mod.ts";
import { createManifest, encodePart } from "../../../pg/backup/postgres/mod.ts";
import { generateBackupKey } from "../../../server/backup/key_files.ts";
import {
  accessRepository,
  createRepositoryMarker,
  openRepository,
} from "../../../server/backup/repository/repository.ts";
import { loadBackupSettings } from "../../../server/platform/config/load.ts";
import { type CliResult, runMain } from "../../../tests/kits/cli/cli_kit.ts";
import { backupDay, sampleArchive, sampleBackup } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { FormatReader } from "../../../tests/kits/pg/archive/format_reader.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const unreadableArchiveMessage = (object: string): RegExp => new RegExp(`${object} is corrupted|catalog/1 is missing`);

const assertWording = wordingOf(import.meta.url);

const ID = "20270103-020000-0a1b2c3d";
const SEGMENT = 1024 * 1024;
const FORK_LSN = 2 * SEGMENT + 800;
const END_LSN = 4 * SEGMENT + 160;
/** Timeline 3 never opened, and timeline 2 has archived beyond the fork. */
const HISTORY = [{ timeline: 1, beginLsn: 0 }, { timeline: 2, beginLsn: 8 }, { timeline: 4, beginLsn: FORK_LSN }];

const ARCHIVE = sampleArchive({ id: ID, cluster: "shop", history: HISTORY, segmentBytes: SEGMENT });

/** A backup repository with one archive. `run()` runs a subcommand of `pgraft archive` on it. */
interface Sample extends AsyncDisposable {
  readonly root: string;
  readonly path: string;
  readonly secret: string;
  run(line: string): Promise<CliResult>;
}

/** Each byte of the WAL is the number of the timeline that wrote it. */
function walBytes(timeline: number, startLsn: number, endLsn: number): Buffer<ArrayBuffer> {
  return Buffer.alloc(endLsn - startLsn, timeline).fill(
    2,
    0,
    Math.min(endLsn - startLsn, Math.max(0, FORK_LSN - startLsn)),
  );
}

/** The expected content of a WAL segment, padded with zeros after `endLsn`. */
function segmentBytes(timeline: number, segment: number, endLsn = (segment + 1) * SEGMENT): Buffer {
  return Buffer.concat([walBytes(timeline, segment * SEGMENT, endLsn)], SEGMENT);
}

async function storeWal(store: ObjectStore, history: WalHistory, fromLsn: number, ends: number[]): Promise<void> {
  const archive = { ...ARCHIVE, history, position: { timeline: 0, folder: "", lsn: fromLsn, atMs: 0 } };
  const writer = new WalWriter(archive);
  for (const lsn of ends) {
    while (writer.positionIn(archive).lsn < lsn) {
      await writer.upload(
        store,
        archive,
        { lsn, atMs: backupDay(2) + lsn },
        ({ timeline, startLsn, endLsn }) => Promise.resolve(walBytes(timeline, startLsn, endLsn)),
      );
    }
  }
}

/** Stores a base backup with files of these sizes. Day 0 is a full backup, and later days are incremental. */
async function storeBackup(
  store: ObjectStore,
  day: number,
  sizes: Record<string, number>,
  pieces: readonly (readonly [path: string, offset: number, text: string])[],
): Promise<void> {
  const id = String(day);
  const buffer = Buffer.alloc(2 * SEGMENT);
  const dataBytes = buffer.write(pieces.map(([, , text]) => text).join(""));
  const index = pieces.map(([path, offset, text]) => [path, offset, text.length] as const);
  await store.create(backupKeys(id).part(0), encodePart(buffer, dataBytes, index));
  const manifestDigest = await createManifest(store, id, {
    files: Object.entries(sizes).map(([path, bytes]) => ({ path, bytes })),
    directories: [],
    tablespaces: [],
    major: 15,
    superuser: "postgres",
    hasChecksums: true,
    databases: {},
    databaseNames: {},
    config: null,
    label: `label ${id}`,
    parts: 1,
  });
  const startLsn = SEGMENT + 80 * day;
  const backup = sampleBackup(day, { manifestDigest, parent: day === 0 ? null : "0", startLsn, endLsn: startLsn + 40 });
  await createCatalogEntry(store, ARCHIVE, { ...backup, parts: 1 });
}

/** Writes an archive with the code that a member uses. */
async function createSample(encrypts = true): Promise<Sample> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-test-" });
  const [path, keyFile, key] = [join(root, "target"), join(root, "key"), generateBackupKey()];
  await Deno.mkdir(path);
  await Deno.writeTextFile(keyFile, key.secret, { mode: 0o600 });
  const { backup } = await loadBackupSettings([], {}, () => Promise.resolve(null));
  using access = await accessRepository(path, backup, new AbortController().signal);
  await createRepositoryMarker(access, "shop");
  const target = present(await openRepository(access, () => ({ keys: [key], encrypts, waivers: null })), "a target");
  await createJsonObject(target.store, `archives/${ID}`, storedIdentityOf(ARCHIVE));
  const store = target.archive(ID);
  await storeWal(store, HISTORY.slice(0, 2), SEGMENT, [FORK_LSN + 80]);
  await storeWal(store, HISTORY, FORK_LSN, [END_LSN - 80, END_LSN]);
  await storeBackup(store, 0, { big: SEGMENT, cut: 6, gone: 1 }, [
    ["big", 0, "a".repeat(SEGMENT)],
    ["cut", 0, "abcdef"],
    ["gone", 0, "x"],
  ]);
  await storeBackup(store, 1, { big: SEGMENT, cut: 3, empty: 0 }, [["big", 2, "bb"]]);
  await updateKeptMarks(store, { ...ARCHIVE, backups: [sampleBackup(0), sampleBackup(1, { isKept: true })] });
  const env = {
    PGRAFT_CONFIG: join(root, "none.conf"),
    PGRAFT_NODE_DATA_DIR: root,
    PGRAFT_BACKUP_REPOSITORY: path,
    PGRAFT_BACKUP_KEY_FILE: keyFile,
  };
  return {
    root,
    path,
    secret: key.secret,
    run: (line) => runMain(["archive", ...line.split(" ")], { env }),
    [Symbol.asyncDispose]: () => Deno.remove(root, { recursive: true }),
  };
}

async function pathOfObject({ path }: Sample, folder: string, prefix: string): Promise<string> {
  const name = (await listNames(join(path, ID, folder))).find((entry) => entry.startsWith(prefix));
  return join(path, ID, folder, present(name, prefix));
}

/** Masks what differs in each run, so that output fits a snapshot: the directory, key IDs and progress. */
function maskSample({ root }: Sample, output: string): string {
  return output
    .replaceAll(root, "ROOT")
    .replaceAll(/(?<![\w/-])[0-9a-f]{16}\b/g, "KEY")
    .replaceAll(/^Unpacking, .*\n/gm, "");
}

async function flipBit(path: string): Promise<void> {
  const bytes = await Deno.readFile(path);
  await Deno.writeFile(path, bytes.with(30, (bytes[30] ?? 0) ^ 1));
}

Deno.test("a reader that follows docs/internals/backup-format.md gets the files and the WAL, and notices damage", async () => {
  for (const encrypts of [false, true]) {
    await using sample = await createSample(encrypts);
    const reader = new FormatReader(sample.path, `${generateBackupKey().secret}\n${sample.secret}\n`);
    assertEquals(
      Object.fromEntries([...reader.files(ID, "1")].map(([path, bytes]) => [path, bytes.toString()])),
      { backup_label: "label 1", big: "aabb".padEnd(SEGMENT, "a"), cut: "abc", empty: "" },
    );
    assertEquals(reader.segment(ID, 2).compare(segmentBytes(4, 2)), 0);
    assertEquals(reader.segment(ID, 4).compare(segmentBytes(4, 4, END_LSN)), 0);

    await flipBit(await pathOfObject(sample, "base/0", "00000000"));
    assertThrows(() => reader.files(ID, "1"));
  }
});

Deno.test("archive wal-get returns the same segments and history files as a plain WAL archive", async () => {
  await using sample = await createSample();
  // Null means that the file is not in the archive.
  const cases: [string, Buffer | RegExp | null][] = [
    ["000000020000000000000001", segmentBytes(2, 1)],
    ["000000020000000000000002", segmentBytes(2, 2, FORK_LSN + 80)],
    ["000000020000000000000003", null],
    ["000000030000000000000002", null],
    ["000000040000000000000001", null],
    ["000000040000000000000002", segmentBytes(4, 2)],
    ["000000040000000000000004", segmentBytes(4, 4, END_LSN)],
    ["000000040000000000000005", null],
    ["00000002.history", /^1\t0\/8\t.*\n$/],
    ["00000003.history", /^#.*\n$/],
    ["00000004.history", /^1\t0\/8\t.*\n2\t0\/200320\t.*\n$/],
    ["00000005.history", null],
  ];
  for (const [name, want] of cases) {
    const path = join(sample.root, name);
    const { code, err } = await sample.run(`wal-get ${name} ${path}`);
    assertEquals([code, await pathExists(path)], want ? [0, true] : [1, false], `${name}: ${err}`);
    if (want instanceof RegExp) assertMatch(await Deno.readTextFile(path), want);
    else if (want) assertEquals(want.compare(await Deno.readFile(path)), 0, name);
  }
});

Deno.test("archive wal-get exits 255 on any error other than the end of the archive, which aborts recovery", async (t) => {
  const getSegment3 = "000000040000000000000003 FILE";
  const wal = (sample: Sample): Promise<string> =>
    pathOfObject(sample, `wal/${walFolderName(2, 4, 2 * SEGMENT)}`, "0000000000300000");
  const remove = (name: string) => ({ path }: Sample) => Deno.remove(join(path, name), { recursive: true });
  const cases: [name: string, line: string, damage?: (sample: Sample) => Promise<void>][] = [
    ["damaged WAL", getSegment3, async (sample) => await flipBit(await wal(sample))],
    ["missing WAL", getSegment3, async (sample) => await Deno.remove(await wal(sample))],
    ["a segment without the history", "000000020000000000000002 FILE", remove(`${ID}/history/00000004`)],
    ["a history file without the history", "00000003.history FILE", remove(`${ID}/history/00000004`)],
    ["missing repository", getSegment3, remove("")],
    ["wrong key", getSegment3, ({ root }) => Deno.writeTextFile(join(root, "key"), generateBackupKey().secret)],
    ["several archives", getSegment3, ({ path }) => Deno.writeTextFile(join(path, "archives", "2028.1"), "")],
    ["unknown archive", `${getSegment3} --archive 1`],
    ["unknown option", `${getSegment3} --backup-keyfile /a`],
    ["missing directory", `${getSegment3}/none`],
    ["unexpanded placeholder", "%f FILE"],
  ];
  const messages: Record<string, string> = {};

  for (const [name, line, damage] of cases) {
    await using sample = await createSample();

    await damage?.(sample);
    const { code, err } = await sample.run(`wal-get ${line.replace("FILE", join(sample.root, "file"))}`);

    // With the wrong key, any of the objects that are read concurrently can fail first.
    const stable = name === "wrong key" ? err.replace(/\S+\/\S+/, "OBJECT") : err;
    messages[name] = maskSample(sample, stable);

    assertEquals(code, 255, err);
  }

  await assertWording(t, messages);
});

Deno.test("archive list shows backups and times, also beside an archive that can't be read", async (t) => {
  await using sample = await createSample();
  const { code, out } = await sample.run("list");
  await assertWording(t, maskSample(sample, out));
  assertEquals(code, 0);

  await Deno.writeTextFile(join(sample.path, "archives", "2028.1"), "");
  const withCorrupt = await sample.run("list --json");
  const [good, bad] = JSON.parse(withCorrupt.out).archives;
  assertEquals([withCorrupt.code, bad.is_readable], [1, false]);

  const [_full, incremental] = good.backups;
  assertEquals([incremental.parent, good.wal[0].end_lsn], ["0", "0/4000A0"]);
  assertMatch(bad.problems[0], unreadableArchiveMessage("archives/2028.1"));
});

Deno.test("archive export refuses bad input, and leaves nothing of a damaged backup", async (t) => {
  await using sample = await createSample();
  const copy = join(sample.root, "copy");

  await flipBit(await pathOfObject(sample, "base/1", "00000000"));
  const messages: Record<string, string> = {};
  for (const line of [sample.root, `${copy} --to 2020-01-01T00:00Z`, `${copy} -T /a=/b`, copy]) {
    const { code, err } = await sample.run(`export ${line}`);
    messages[maskSample(sample, line)] = maskSample(sample, err);
    assertEquals([code, await listNames(copy)], [1, []]);
  }

  await assertWording(t, messages);
  assertEquals(await listNames(sample.root), ["copy", "key", "target"]);
});
