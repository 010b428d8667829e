// `pgraft archive` reads a backup repository without a running node. Each test gets a repository with one archive: the
// base backups and the WAL of one cluster. It has a full backup "0", an incremental backup "1", and this WAL:
//
//     segment      1          2          3          4
//     timeline 2   ===========+==|                        abandoned 80 bytes after FORK_LSN
//     timeline 4              +=====================|     up to END_LSN
//
// Timeline 3 was begun, but never written to. `createSample()`, below the tests, writes all this.

import { assert, assertEquals, assertMatch, assertStringIncludes, assertThrows } from "@std/assert";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { formatLsn, listNames, pathExists, present } from "../../../base/mod.ts";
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
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const ARCHIVE_ID = "20270103-020000-0a1b2c3d";
const SEGMENT_BYTES = 1024 * 1024;
// The offsets within the segments are arbitrary.
const FORK_LSN = 2 * SEGMENT_BYTES + 800;
const ABANDONED_END_LSN = FORK_LSN + 80;
const END_LSN = 4 * SEGMENT_BYTES + 160;
const HISTORY_BEFORE_FORK = [{ timeline: 1, beginLsn: 0 }, { timeline: 2, beginLsn: 8 }];
const HISTORY = [...HISTORY_BEFORE_FORK, { timeline: 4, beginLsn: FORK_LSN }];

const ARCHIVE = sampleArchive({ id: ARCHIVE_ID, cluster: "shop", history: HISTORY, segmentBytes: SEGMENT_BYTES });

/** Each byte of the WAL is the number of the timeline that wrote it. Before the fork, that is timeline 2. */
function walBytes(timeline: number, startLsn: number, endLsn: number): Buffer<ArrayBuffer> {
  const bytesBeforeFork = Math.max(0, Math.min(endLsn, FORK_LSN) - startLsn);
  return Buffer.alloc(endLsn - startLsn, timeline).fill(2, 0, bytesBeforeFork);
}

/** Checks the content of a WAL segment, which is padded with zeros after `endLsn`. */
function assertSegment(actual: Uint8Array, wanted: { timeline: number; segment: number; endLsn?: number }): void {
  const { timeline, segment, endLsn = (segment + 1) * SEGMENT_BYTES } = wanted;
  const expected = Buffer.concat([walBytes(timeline, segment * SEGMENT_BYTES, endLsn)], SEGMENT_BYTES);
  assert(expected.equals(actual), `Segment ${segment} of timeline ${timeline} differs`);
}

// The format. `FormatReader` shares no code with pgraft, and follows only docs/internals/backup-format.md.

/** Each file is named after what happens to it before the incremental backup. */
const FULL_BACKUP: BackupContent = {
  day: 0,
  parent: null,
  sizes: { changed: SEGMENT_BYTES, truncated: 6, deleted: 1 },
  pieces: [
    { path: "changed", offset: 0, text: "a".repeat(SEGMENT_BYTES) },
    { path: "truncated", offset: 0, text: "abcdef" },
    { path: "deleted", offset: 0, text: "x" },
  ],
};
const INCREMENTAL_BACKUP: BackupContent = {
  day: 1,
  parent: "0",
  sizes: { changed: SEGMENT_BYTES, truncated: 3, empty: 0 },
  pieces: [{ path: "changed", offset: 2, text: "bb" }],
};

/** Gives the reader an unrelated key too, so that it has to find the right one. */
function createFormatReader({ repository, secret }: Sample): FormatReader {
  return new FormatReader(repository, `${generateBackupKey().secret}\n${secret}\n`);
}

for (const [kind, encrypts] of Object.entries({ "a plain": false, "an encrypted": true })) {
  Deno.test(`the documented format yields the files of an incremental backup in ${kind} archive`, async () => {
    await using sample = await createSample({ encrypts });

    const files = createFormatReader(sample).files(ARCHIVE_ID, "1");

    assertEquals(Object.fromEntries([...files].map(([path, bytes]) => [path, bytes.toString()])), {
      backup_label: "label 1", // `storeBackup()` labels each backup with its ID.
      changed: "aabb".padEnd(SEGMENT_BYTES, "a"), // The incremental backup has "bb" at offset 2.
      truncated: "abc", // The first 3 bytes of "abcdef".
      empty: "",
    });
  });

  Deno.test(`the documented format yields the WAL of the newest timeline in ${kind} archive`, async () => {
    await using sample = await createSample({ encrypts });

    const reader = createFormatReader(sample);

    assertSegment(reader.segment(ARCHIVE_ID, 2), { timeline: 4, segment: 2 });
    assertSegment(reader.segment(ARCHIVE_ID, 4), { timeline: 4, segment: 4, endLsn: END_LSN });
  });

  Deno.test(`the documented format reveals damage to a backup's parent in ${kind} archive`, async () => {
    await using sample = await createSample({ encrypts });
    const reader = createFormatReader(sample);

    await corrupt(await findBackupData(sample, "0"));

    assertThrows(() => reader.files(ARCHIVE_ID, "1"));
  });
}

// `archive wal-get` serves as restore_command. The name of a segment starts with its timeline and ends with its number.

/** Fetches a file that must be in the archive, and returns its content. */
async function walGet(sample: Sample, name: string): Promise<Buffer> {
  const path = join(sample.root, name);
  const { code, err } = await sample.run(`wal-get ${name} ${path}`);
  assertEquals(code, EXIT.ok, err);
  return Buffer.from(await Deno.readFile(path));
}

Deno.test("archive wal-get returns a complete segment", async () => {
  await using sample = await createSample();

  assertSegment(await walGet(sample, "000000020000000000000001"), { timeline: 2, segment: 1 });
});

Deno.test("archive wal-get starts a timeline's first segment with the WAL of its parent", async () => {
  await using sample = await createSample();

  assertSegment(await walGet(sample, "000000040000000000000002"), { timeline: 4, segment: 2 });
});

Deno.test("archive wal-get pads the last segment of each timeline with zeros", async () => {
  await using sample = await createSample();

  const abandoned = await walGet(sample, "000000020000000000000002");
  const newest = await walGet(sample, "000000040000000000000004");

  assertSegment(abandoned, { timeline: 2, segment: 2, endLsn: ABANDONED_END_LSN });
  assertSegment(newest, { timeline: 4, segment: 4, endLsn: END_LSN });
});

Deno.test("archive wal-get returns a history file with a line for each ancestor", async () => {
  await using sample = await createSample();

  const ofTimeline2 = await walGet(sample, "00000002.history");
  const ofTimeline4 = await walGet(sample, "00000004.history");

  // A line is the ancestor, the LSN at which it was left, and a reason. Timeline 2 begins at 0/8, and timeline 4 at
  // FORK_LSN, which is 0/200320.
  assertMatch(ofTimeline2.toString(), /^1\t0\/8\t.*\n$/);
  assertMatch(ofTimeline4.toString(), /^1\t0\/8\t.*\n2\t0\/200320\t.*\n$/);
});

Deno.test("archive wal-get returns only a comment as the history of an unused timeline", async () => {
  await using sample = await createSample();

  // The file has to exist, or PostgreSQL would not look for timeline 4.
  const history = await walGet(sample, "00000003.history");

  assertMatch(history.toString(), /^#.*\n$/);
});

const ABSENT_FILES = {
  "a segment after the end of an abandoned timeline": "000000020000000000000003",
  "a segment of an unused timeline": "000000030000000000000002",
  "a segment before the start of its timeline": "000000040000000000000001",
  "a segment after the end of the archive": "000000040000000000000005",
  "the history of a future timeline": "00000005.history",
};

for (const [description, name] of Object.entries(ABSENT_FILES)) {
  Deno.test(`archive wal-get reports ${description} as absent`, async () => {
    await using sample = await createSample();
    const path = join(sample.root, name);

    const { code, err } = await sample.run(`wal-get ${name} ${path}`);

    assertEquals(code, EXIT.failure, err);
    assert(!await pathExists(path));
  });
}

/** PostgreSQL takes an ordinary failure for the end of the WAL, and would open the database. This code stops it. */
const ABORT_RECOVERY = 255;
const SEGMENT_3 = "000000040000000000000003";

/** Runs `wal-get`, by default for segment 3 of timeline 4. `to` is the destination, below the root. */
function runWalGet(sample: Sample, { name = SEGMENT_3, to = "file", options = "" } = {}): Promise<CliResult> {
  return sample.run(`wal-get ${name} ${join(sample.root, to)} ${options}`.trim());
}

Deno.test("archive wal-get aborts recovery at damaged WAL", async (t) => {
  await using sample = await createSample();
  await corrupt(await findSegment3(sample));

  const { code, err } = await runWalGet(sample);

  assertEquals(code, ABORT_RECOVERY, err);
  assertStringIncludes(err, "is corrupted or forged");
  await assertWording(t, mask(sample, err));
});

Deno.test("archive wal-get aborts recovery at a gap in the WAL", async (t) => {
  await using sample = await createSample();
  await Deno.remove(await findSegment3(sample));

  const { code, err } = await runWalGet(sample);

  assertEquals(code, ABORT_RECOVERY, err);
  assertStringIncludes(err, "missing WAL at 0/300000, although later WAL was archived");
  await assertWording(t, mask(sample, err));
});

for (const name of ["000000020000000000000002", "00000003.history"]) {
  Deno.test(`archive wal-get ${name} aborts recovery if the newest timeline's history is lost`, async (t) => {
    await using sample = await createSample();
    await Deno.remove(join(sample.repository, ARCHIVE_ID, "history/00000004"), { recursive: true });

    const { code, err } = await runWalGet(sample, { name });

    assertEquals(code, ABORT_RECOVERY, err);
    assertStringIncludes(err, "history/00000004 is missing or corrupted");
    await assertWording(t, mask(sample, err));
  });
}

Deno.test("archive wal-get aborts recovery if the repository is missing", async (t) => {
  await using sample = await createSample();
  await Deno.remove(sample.repository, { recursive: true });

  const { code, err } = await runWalGet(sample);

  assertEquals(code, ABORT_RECOVERY, err);
  assertStringIncludes(err, "contains no pgraft archive");
  await assertWording(t, mask(sample, err));
});

Deno.test("archive wal-get aborts recovery if it has the wrong key", async (t) => {
  await using sample = await createSample();
  await Deno.writeTextFile(sample.keyFile, generateBackupKey().secret);

  const { code, err } = await runWalGet(sample);

  assertEquals(code, ABORT_RECOVERY, err);
  assertStringIncludes(err, "uses the unknown key");
  // Any of the objects that are read concurrently can fail first.
  await assertWording(t, mask(sample, err).replace(/\S+\/\S+/, "OBJECT"));
});

Deno.test("archive wal-get aborts recovery if it would have to choose among archives", async (t) => {
  await using sample = await createSample();
  await addUnreadableArchive(sample);

  const { code, err } = await runWalGet(sample);

  assertEquals(code, ABORT_RECOVERY, err);
  assertStringIncludes(err, "has several archives. Choose one with --archive");
  await assertWording(t, mask(sample, err));
});

const USER_MISTAKES = [
  { mistake: "an unknown archive", command: { options: "--archive 1" }, problem: "Archive 1 does not exist" },
  { mistake: "an unknown option", command: { options: "--backup-keyfile /a" }, problem: "Unknown option" },
  { mistake: "a destination in a missing directory", command: { to: "file/none" }, problem: "No such file" },
  { mistake: "an unexpanded placeholder", command: { name: "%f" }, problem: 'Invalid value "%f"' },
];

for (const { mistake, command, problem } of USER_MISTAKES) {
  Deno.test(`archive wal-get aborts recovery for ${mistake}`, async (t) => {
    await using sample = await createSample();

    const { code, err } = await runWalGet(sample, command);

    assertEquals(code, ABORT_RECOVERY, err);
    assertStringIncludes(err, problem);
    await assertWording(t, mask(sample, err));
  });
}

// `archive list` and `archive export`

Deno.test("archive list shows the recovery window and the backups", async (t) => {
  await using sample = await createSample();

  const { code, out } = await sample.run("list");

  assertEquals(code, EXIT.ok);
  assertMatch(out, /Recovery window:\n.* to 0\/4000A0\)/); // Up to END_LSN.
  assertMatch(out, /^0 +full /m);
  assertMatch(out, /^1 +incr /m);
  await assertWording(t, mask(sample, out));
});

Deno.test("archive list fails with the problem of an archive that can't be read", async () => {
  await using sample = await createSample();
  await addUnreadableArchive(sample);

  const { code, out } = await sample.run("list --json");

  assertEquals(code, EXIT.failure);
  const [_readable, unreadable] = JSON.parse(out).archives;
  assertEquals(unreadable.is_readable, false);
  assertMatch(unreadable.problems[0], /archives\/2028.1 is corrupted|catalog\/1 is missing/);
});

Deno.test("archive list still describes an archive beside one that can't be read", async () => {
  await using sample = await createSample();
  await addUnreadableArchive(sample);

  const { out } = await sample.run("list --json");

  const [readable] = JSON.parse(out).archives;
  const [_full, incremental] = readable.backups;
  assertEquals(incremental.parent, "0");
  assertEquals(readable.wal[0].end_lsn, formatLsn(END_LSN));
});

/** Runs an export to "copy", or another path below the root. At first, the root holds "key" and "target". */
function runExport(sample: Sample, { to = "copy", options = "" } = {}): Promise<CliResult> {
  return sample.run(`export ${join(sample.root, to)} ${options}`.trim());
}

Deno.test("archive export refuses a directory that is not empty", async (t) => {
  await using sample = await createSample();

  const { code, err } = await runExport(sample, { to: "." });

  assertEquals(code, EXIT.failure, err);
  assertEquals(await listNames(sample.root), ["key", "target"]);
  assertStringIncludes(err, "is not empty");
  await assertWording(t, mask(sample, err));
});

Deno.test("archive export refuses a time outside the recovery window", async (t) => {
  await using sample = await createSample();

  const { code, err } = await runExport(sample, { options: "--to 2020-01-01T00:00Z" });

  assertEquals(code, EXIT.failure, err);
  assertEquals(await listNames(sample.root), ["key", "target"]);
  assertStringIncludes(err, "Cannot restore 2020-01-01T00:00:00.000Z");
  await assertWording(t, mask(sample, err));
});

Deno.test("archive export refuses to map a tablespace that the backup lacks", async (t) => {
  await using sample = await createSample();

  const { code, err } = await runExport(sample, { options: "-T /a=/b" });

  assertEquals(code, EXIT.failure, err);
  assertEquals(await listNames(join(sample.root, "copy")), []);
  assertStringIncludes(err, "The backup has no tablespace in /a");
  await assertWording(t, mask(sample, err));
});

Deno.test("archive export leaves only an empty directory of a damaged backup", async (t) => {
  await using sample = await createSample();
  await corrupt(await findBackupData(sample, "1"));

  const { code, err } = await runExport(sample);

  assertEquals(code, EXIT.failure, err);
  assertEquals(await listNames(sample.root), ["copy", "key", "target"]);
  assertEquals(await listNames(join(sample.root, "copy")), []);
  assertStringIncludes(err, "is corrupted or forged");
  await assertWording(t, mask(sample, err));
});

// The sample repository

/** A temporary directory, `root`, that holds the repository and its key file. */
interface Sample extends AsyncDisposable {
  readonly root: string;
  readonly repository: string;
  readonly keyFile: string;
  /** The content of the key file. */
  readonly secret: string;
  /** Runs a subcommand of `pgraft archive` on the repository. */
  run(line: string): Promise<CliResult>;
}

/** Writes the archive with the code that a node uses. */
async function createSample({ encrypts = true } = {}): Promise<Sample> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-test-" });
  const repository = join(root, "target");
  const keyFile = join(root, "key");
  const key = generateBackupKey();
  await Deno.mkdir(repository);
  await Deno.writeTextFile(keyFile, key.secret, { mode: 0o600 });

  const { backup: defaultSettings } = await loadBackupSettings([], {}, () => Promise.resolve(null));
  using access = await accessRepository(repository, defaultSettings, new AbortController().signal);
  await createRepositoryMarker(access, "shop");
  // Without `waivers`, no check of an object's authenticity is skipped.
  const opened = present(
    await openRepository(access, () => ({ keys: [key], encrypts, waivers: null })),
    "a repository",
  );
  await createJsonObject(opened.store, `archives/${ARCHIVE_ID}`, storedIdentityOf(ARCHIVE));

  const store = opened.archive(ARCHIVE_ID);
  await storeWal(store, { history: HISTORY_BEFORE_FORK, fromLsn: SEGMENT_BYTES, toLsns: [ABANDONED_END_LSN] });
  await storeWal(store, { history: HISTORY, fromLsn: FORK_LSN, toLsns: [END_LSN - 80, END_LSN] });
  await storeBackup(store, FULL_BACKUP);
  await storeBackup(store, INCREMENTAL_BACKUP);
  await updateKeptMarks(store, { ...ARCHIVE, backups: [sampleBackup(0), sampleBackup(1, { isKept: true })] });

  const env = {
    PGRAFT_CONFIG: join(root, "none.conf"),
    PGRAFT_NODE_DATA_DIR: root,
    PGRAFT_BACKUP_REPOSITORY: repository,
    PGRAFT_BACKUP_KEY_FILE: keyFile,
  };
  return {
    root,
    repository,
    keyFile,
    secret: key.secret,
    run: (line) => runMain(["archive", ...line.split(" ")], { env }),
    [Symbol.asyncDispose]: () => Deno.remove(root, { recursive: true }),
  };
}

/** Archives the WAL from `fromLsn` on, with an upload that ends at each of `toLsns`. */
async function storeWal(
  store: ObjectStore,
  { history, fromLsn, toLsns }: { history: WalHistory; fromLsn: number; toLsns: number[] },
): Promise<void> {
  const archive = { ...ARCHIVE, history, position: { timeline: 0, folder: "", lsn: fromLsn, atMs: 0 } };
  const writer = new WalWriter(archive);
  for (const lsn of toLsns) {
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

interface BackupContent {
  /** The day on which it was taken, which is also its ID. */
  readonly day: number;
  /** The backup that an incremental one builds on. */
  readonly parent: string | null;
  /** The size of each file in the data directory. */
  readonly sizes: Record<string, number>;
  /** The pieces of those files that this backup stores. */
  readonly pieces: readonly { path: string; offset: number; text: string }[];
}

/** Stores a base backup, with all of its data in one object. */
async function storeBackup(store: ObjectStore, { day, parent, sizes, pieces }: BackupContent): Promise<void> {
  const id = String(day);
  const buffer = Buffer.alloc(2 * SEGMENT_BYTES);
  const dataBytes = buffer.write(pieces.map(({ text }) => text).join(""));
  const index = pieces.map(({ path, offset, text }) => [path, offset, text.length] as const);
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
  // Both backups lie early in segment 1, one after the other.
  const startLsn = SEGMENT_BYTES + 80 * day;
  const backup = sampleBackup(day, { manifestDigest, parent, startLsn, endLsn: startLsn + 40 });
  await createCatalogEntry(store, ARCHIVE, { ...backup, parts: 1 });
}

/** Returns the path of the object in a folder of the archive whose name starts with `prefix`. */
async function findObject({ repository }: Sample, folder: string, prefix: string): Promise<string> {
  const directory = join(repository, ARCHIVE_ID, folder);
  const name = (await listNames(directory)).find((entry) => entry.startsWith(prefix));
  return join(directory, present(name, prefix));
}

/** Returns the path of the object that holds a backup's data. It is named after its number, 0. */
function findBackupData(sample: Sample, backupId: string): Promise<string> {
  return findObject(sample, `base/${backupId}`, "00000000");
}

/** Returns the path of segment 3's object, which is named after its first LSN. */
function findSegment3(sample: Sample): Promise<string> {
  // A folder is named after its writer's claim on the archive, its timeline and its first segment.
  const timeline = 4;
  const folder = walFolderName(ARCHIVE.claim.number, timeline, 2 * SEGMENT_BYTES);
  return findObject(sample, `wal/${folder}`, "0000000000300000");
}

/** Flips one bit, at an arbitrary offset that every object has. */
async function corrupt(path: string): Promise<void> {
  const offset = 30;
  const bytes = await Deno.readFile(path);
  await Deno.writeFile(path, bytes.with(offset, (bytes[offset] ?? 0) ^ 1));
}

/** Adds a second archive, "2028", whose identity file is empty. */
function addUnreadableArchive({ repository }: Sample): Promise<void> {
  return Deno.writeTextFile(join(repository, "archives", "2028.1"), "");
}

/** Masks what differs in each run, so that output fits a snapshot: the directory, key IDs and progress. */
function mask({ root }: Sample, output: string): string {
  return output
    .replaceAll(root, "ROOT")
    .replaceAll(/(?<![\w/-])[0-9a-f]{16}\b/g, "KEY")
    .replaceAll(/^Unpacking, .*\n/gm, "");
}
