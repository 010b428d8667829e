// Tests `pgraft archive delete` on a repository with the archives `a` and `b`. Only `a` has a backup that is marked as
// kept.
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

const assertWording = wordingOf(import.meta.url);

interface ArchivesFixture {
  /** The archive `a`. Beside it is `b`. */
  readonly store: ObjectStore;
  readonly env: Record<string, string>;
  files(): Promise<string[]>;
  /** Deletes an archive without really waiting. `meanwhile` runs in each pause. */
  remove(archive: string, meanwhile?: () => Promise<unknown>): Promise<boolean>;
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
    for (const id of ["a", "b"]) {
      const backups = [sampleBackup(0, { name: "end-of-year", isKept: id === "a" }), sampleBackup(1)];
      const [archive, store] = [sampleArchive({ id, backups }), repository.archive(id)];
      await createArchiveMetadata(store, archive);
      for (const backup of backups) await addSampleBackup(store, archive, backup);
      await addSampleWal(store, { timeline: 2, startLsn: 0, endLsn: 200, atMs: archive.position.atMs });
      await store.create(claimKey(2), new Uint8Array(1));
      await updateKeptMarks(store, archive);
    }
    await writeEndNotice(access, { archive: "a", next: "", movedAtClaim: null });

    await run({
      store: repository.archive("a"),
      env,
      async files(): Promise<string[]> {
        const entries = await readdir(path, { recursive: true, withFileTypes: true });
        return entries.filter((entry) => entry.isFile()).map((entry) =>
          relative(path, join(entry.parentPath, entry.name))
        )
          .sort();
      },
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

function withoutArchiveA(files: readonly string[]): string[] {
  return files.filter((file) => !/^(?:a\/|(?:archives|ended)\/a\b)/.test(file));
}

Deno.test("archive delete lists the kept backups first, and deletes nothing without confirmation", (t) =>
  withTwoArchives(async ({ env, files }) => {
    const before = await files();

    const dryRun = await runMain(["archive", "delete", "a", "--dry-run"], { env });
    const declined = await runMain(["archive", "delete", "a"], { env, typed: "n" });
    const withoutTerminal = await runMain(["archive", "delete", "a"], { env });

    assertEquals([dryRun.code, declined.code, withoutTerminal.code], [0, 1, 2]);
    assertEquals(await files(), before);
    for (const text of [dryRun.out, declined.err]) assertMatch(text, ARCHIVE.keptBeforeDeletion("end-of-year"));
    await assertWording(t, dryRun.out);
  }));

Deno.test("deleting an archive removes all of its objects and no others, but never the last restorable one", () =>
  withTwoArchives(async ({ files, remove }) => {
    const others = withoutArchiveA(await files());

    assert(await remove("a"));
    assertMatch(messageOf(await assertRejects(() => remove("b"))), /No other archive .* has a restorable backup/);
    assertEquals(await files(), others);
  }));

Deno.test("an archive is not deleted while a cluster renews its claim or uploads WAL", () =>
  withTwoArchives(async ({ store, files, remove }) => {
    const before = await files();
    const writes = [
      () => store.create(claimKey(3), new Uint8Array(1)),
      () => addSampleWal(store, { timeline: 2, startLsn: 200, endLsn: 300, atMs: 1 }),
    ];

    for (const write of writes) assertMatch(messageOf(await assertRejects(() => remove("a", write))), ARCHIVE.inUse);
    const deleted = new Set(before).difference(new Set(await files()));
    assertEquals(deleted, new Set());
  }));

Deno.test("repeating an interrupted deletion removes the rest of the archive", async () => {
  for (const failingKey of ["base/0/00000000", "catalog/1", claimKey(2), "kept/0"]) {
    await withTwoArchives(async ({ store, files, remove }) => {
      const others = withoutArchiveA(await files());
      const failing = { ...store };
      failing.remove = (key) => key === failingKey ? Promise.reject(new Error("Away")) : store.remove(key);
      await assertRejects(() => removeArchive(failing, []), Error, "Away");

      await remove("a");
      assertEquals(await files(), others, failingKey);
    });
  }
});
