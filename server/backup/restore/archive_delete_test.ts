// Tests `pgraft archive delete` on a repository with the archives `a` and `b`, each with two backups and some WAL. In
// `a`, the backup "end-of-year" is marked as kept. A cluster that uses an archive keeps writing claims to it, which are
// numbered objects that give it the right to write. Both archives have claim 2, and WAL up to LSN 200.

import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { readdir } from "node:fs/promises";
import { join, relative } from "node:path";
import { type Clock, messageOf, systemClock, type Timer } from "../../../base/mod.ts";
import {
  claimKey,
  createArchiveMetadata,
  type ObjectStore,
  removeArchive,
  updateKeptMarks,
} from "../../../pg/backup/archive/mod.ts";
import { runMain } from "../../../tests/kits/cli/cli_kit.ts";
import {
  addSampleBackup,
  addSampleWal,
  sampleArchive,
  sampleBackup,
} from "../../../tests/kits/pg/archive/archive_kit.ts";
import { openAsWriter } from "../../../tests/kits/server/backup/writer_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { ARCHIVE } from "../../../tests/wording/patterns/archive.ts";
import { loadBackupSettings } from "../../platform/config/load.ts";
import { generateBackupKey } from "../key_files.ts";
import { writeEndNotice } from "../repository/marker.ts";
import { accessRepository, createRepositoryMarker } from "../repository/repository.ts";
import { deleteArchive } from "./archive_delete.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

interface ArchivesFixture {
  /** The objects of the archive `a`. */
  readonly store: ObjectStore;
  /** The environment with which the command finds the repository. */
  readonly env: Record<string, string>;
  /** Lists all files of the repository. */
  files(): Promise<string[]>;
  /** Calls `deleteArchive()`. `meanwhile` runs in place of each pause in which that watches for signs of use. */
  remove(archive: string, meanwhile?: () => Promise<unknown>): Promise<boolean>;
}

/** Leaves out the folder of the archive `a`, and its entries in the folders `archives` and `ended`. */
function withoutArchiveA(files: readonly string[]): string[] {
  return files.filter((file) => !/^(?:a\/|(?:archives|ended)\/a\b)/.test(file));
}

/** Matches a warning about that backup, followed by the announcement of the deletion. */
const NAMES_KEPT_BACKUP = ARCHIVE.keptBeforeDeletion("end-of-year");

Deno.test("archive delete --dry-run only shows what would be deleted", (t) =>
  withTwoArchives(async ({ env, files }) => {
    const before = await files();

    const { code, out } = await runMain(["archive", "delete", "a", "--dry-run"], { env });

    assertEquals(code, 0);
    assertMatch(out, NAMES_KEPT_BACKUP);
    assertMatch(out, /Dry run: nothing was deleted/);
    await assertWording(t, out);
    assertEquals(await files(), before);
  }));

Deno.test("archive delete deletes nothing if the user declines after seeing the kept backups", () =>
  withTwoArchives(async ({ env, files }) => {
    const before = await files();

    const { code, err } = await runMain(["archive", "delete", "a"], { env, typed: "n" });

    assertEquals(code, 1);
    assertMatch(err, NAMES_KEPT_BACKUP);
    assertEquals(await files(), before);
  }));

Deno.test("archive delete is a usage error without a terminal on which to ask", () =>
  withTwoArchives(async ({ env, files }) => {
    const before = await files();

    const { code } = await runMain(["archive", "delete", "a"], { env });

    assertEquals(code, 2);
    assertEquals(await files(), before);
  }));

Deno.test("deleting an archive removes all of its objects and no others", () =>
  withTwoArchives(async ({ files, remove }) => {
    const before = await files();

    const isDeleted = await remove("a");

    assert(isDeleted);
    assertEquals(await files(), withoutArchiveA(before));
  }));

Deno.test("the last restorable archive is not deleted", () =>
  withTwoArchives(async ({ files, remove }) => {
    await remove("a");
    const before = await files();

    const error = await assertRejects(() => remove("b"));

    assertMatch(messageOf(error), /No other archive .* has a restorable backup/);
    assertEquals(await files(), before);
  }));

const SIGNS_OF_USE: Record<string, (store: ObjectStore) => Promise<unknown>> = {
  "renews its claim": (store) => store.create(claimKey(3), new Uint8Array(1)),
  "uploads WAL": (store) => addSampleWal(store, { timeline: 2, startLsn: 200, endLsn: 300, atMs: 1 }),
};

for (const [name, write] of Object.entries(SIGNS_OF_USE)) {
  Deno.test(`an archive is not deleted while a cluster ${name}`, () =>
    withTwoArchives(async ({ store, files, remove }) => {
      const before = await files();

      const error = await assertRejects(() => remove("a", () => write(store)));

      assertMatch(messageOf(error), ARCHIVE.inUse);
      const deleted = new Set(before).difference(new Set(await files()));
      assertEquals(deleted, new Set());
    }));
}

/** Deletes an archive's objects until it comes to `failingKey`. */
async function interruptDeletionAt(store: ObjectStore, failingKey: string): Promise<void> {
  const remove: ObjectStore["remove"] = (key) =>
    key === failingKey ? Promise.reject(new Error("Away")) : store.remove(key);
  await assertRejects(() => removeArchive({ ...store, remove }, []), Error, "Away");
}

// A backup's data, a backup's entry in the catalog, the claim, and the mark of the kept backup.
for (const failingKey of ["base/0/00000000", "catalog/1", claimKey(2), "kept/0"]) {
  Deno.test(`a deletion that was interrupted at ${failingKey} is completed by another`, () =>
    withTwoArchives(async ({ store, files, remove }) => {
      const before = await files();
      await interruptDeletionAt(store, failingKey);

      await remove("a");

      assertEquals(await files(), withoutArchiveA(before));
    }));
}

/** A clock that skips each delay, and runs `meanwhile` instead. */
function fastForwardClock(meanwhile: () => Promise<unknown>): Clock {
  let nowMs = 0;
  return {
    nowMs: () => nowMs,
    after(delayMs, run): Timer {
      nowMs += delayMs;
      return systemClock().after(0, () => void meanwhile().then(run));
    },
  };
}

async function addArchive(store: ObjectStore, id: string): Promise<void> {
  const backups = [sampleBackup(0, { name: "end-of-year", isKept: id === "a" }), sampleBackup(1)];
  const archive = sampleArchive({ id, backups });
  await createArchiveMetadata(store, archive);
  for (const backup of backups) await addSampleBackup(store, archive, backup);
  await addSampleWal(store, { timeline: 2, startLsn: 0, endLsn: 200, atMs: archive.position.atMs });
  await store.create(claimKey(2), new Uint8Array(1));
  await updateKeptMarks(store, archive);
}

async function listFiles(directory: string): Promise<string[]> {
  const entries = await readdir(directory, { recursive: true, withFileTypes: true });
  const paths = entries.filter((entry) => entry.isFile()).map((entry) => join(entry.parentPath, entry.name));
  return paths.map((path) => relative(directory, path)).sort();
}

async function withTwoArchives(run: (fixture: ArchivesFixture) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-delete-" });
  try {
    const [path, keyFile, key] = [join(root, "target"), join(root, "key"), generateBackupKey()];
    await Deno.mkdir(path);
    await Deno.writeTextFile(keyFile, key.secret, { mode: 0o600 });
    const env = {
      PGRAFT_CONFIG: join(root, "none.conf"),
      PGRAFT_NODE_DATA_DIR: root,
      PGRAFT_BACKUP_REPOSITORY: path,
      PGRAFT_BACKUP_KEY_FILE: keyFile,
    };
    const source = {
      ...await loadBackupSettings([], env, () => Promise.resolve("")),
      signal: new AbortController().signal,
    };

    using access = await accessRepository(path, source.backup, source.signal);
    await createRepositoryMarker(access, "shop");
    const repository = await openAsWriter(path, [key]);
    for (const id of ["a", "b"]) await addArchive(repository.archive(id), id);
    await writeEndNotice(access, { archive: "a", next: "", movedAtClaim: null });

    await run({
      store: repository.archive("a"),
      env,
      files: () => listFiles(path),
      remove: (archive, meanwhile = () => Promise.resolve()) =>
        deleteArchive(source, {
          archive,
          oldKeys: false,
          unverified: false,
          clock: fastForwardClock(meanwhile),
          confirm: () => Promise.resolve(true),
          onProgress: () => {},
        }),
    });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}
