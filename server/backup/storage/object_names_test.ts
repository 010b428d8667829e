// Whoever can write to a repository controls the names and sizes of its objects. These tests check that pgraft does
// not trust them.

import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { ArchiveDamage } from "../../../pg/backup/archive/mod.ts";
import { removeBackupObjects } from "../../../pg/backup/archive/cleanup.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { maxBytesOf } from "./object_names.ts";
import { accessRepository, type RepositoryAccess } from "../repository/repository.ts";

const MB = 1024 ** 2;
/** Names that pgraft never creates, most of which are dangerous in a path, a URL or a terminal. */
const FOREIGN = ["..\\[:local,ssh='touch x':]", "notes.txt", "a b", "%2e%2e", "x?y", "\u001b[2J"];

/** The file that marks a directory as a repository. */
const MARKER = "pgraft-target.json";
const BACKUP_ID = "20270131-020000";
const BACKUP_FOLDER = `base/${BACKUP_ID}`;

/** Runs a test with the store of an empty repository, and with that repository's directory. */
async function withRepository(run: (store: RepositoryAccess["raw"], root: string) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  try {
    await Deno.writeTextFile(join(root, MARKER), "{}");
    using access = await accessRepository(root, {} as NodeConfig["backup"], new AbortController().signal);
    await run(access.raw, root);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

async function addBackupWithForeignFiles(store: RepositoryAccess["raw"], root: string): Promise<void> {
  await store.create(`${BACKUP_FOLDER}/manifest`, Uint8Array.of(1));
  for (const name of FOREIGN) await Deno.writeTextFile(join(root, BACKUP_FOLDER, name), "");
}

Deno.test("a foreign file is not listed", () =>
  withRepository(async (store, root) => {
    await addBackupWithForeignFiles(store, root);

    assertEquals(await store.list(BACKUP_FOLDER), ["manifest"]);
  }));

Deno.test("a foreign file is not removed with the backup in its folder", () =>
  withRepository(async (store, root) => {
    await addBackupWithForeignFiles(store, root);

    await removeBackupObjects(store, BACKUP_ID);

    const remaining = await Array.fromAsync(Deno.readDir(join(root, BACKUP_FOLDER)), ({ name }) => name);
    assertEquals(remaining.toSorted(), FOREIGN.toSorted());
  }));

Deno.test("a key with unsafe characters or path segments is rejected", () =>
  withRepository(async (store) => {
    for (const key of ["a/../../etc/passwd", "/etc/passwd", "a\\b", "a/[x]", "a//b", ""]) {
      await assertRejects(() => store.read(key), ArchiveDamage);
      await assertRejects(() => store.list(key), ArchiveDamage);
      await assertRejects(() => store.remove(key), ArchiveDamage);
    }
  }));

Deno.test("an oversized object is rejected as damaged", () =>
  withRepository(async (store, root) => {
    // No object of any kind may exceed 80 MB.
    await Deno.truncate(join(root, MARKER), 600 * MB);

    await assertRejects(() => store.read(MARKER), ArchiveDamage, REPOSITORY.objectTooLarge);
  }));

/** The key of a WAL object, which begins with its range of LSNs in hexadecimal. */
function walKey({ startLsn, endLsn }: { startLsn: number; endLsn: number }): string {
  const hex = (lsn: number): string => lsn.toString(16).padStart(16, "0");
  return `a/wal/1/${hex(startLsn)}-${hex(endLsn)}-0000000000000000-5`;
}

Deno.test("maxBytesOf() allows a WAL object the size of its range, plus 1 MB of overhead", () => {
  assertEquals(maxBytesOf(walKey({ startLsn: 16 * MB, endLsn: 32 * MB })), 17 * MB);
});

Deno.test("maxBytesOf() allows a WAL object at most 80 MB, whatever range its key claims", () => {
  assertEquals(maxBytesOf(walKey({ startLsn: 0, endLsn: 0x7000_0000_0000_0000 })), 80 * MB);
});

// Opening a FIFO normally blocks until somebody writes to it, so a read that mishandles one never returns. A read first
// checks the file's type with Deno.lstat(), then opens it to check its size, and then reads it through Deno.open().

function replaceWithFifo(path: string): void {
  Deno.removeSync(path);
  assert(new Deno.Command("mkfifo", { args: [path] }).outputSync().success);
}

/** Replaces a function of `Deno` until the result is disposed of. */
function stubDeno<Name extends "lstat" | "open">(name: Name, stub: typeof Deno[Name]): Disposable {
  const original = Deno[name];
  Object.assign(Deno, { [name]: stub });
  return { [Symbol.dispose]: () => void Object.assign(Deno, { [name]: original }) };
}

Deno.test("a read rejects a FIFO", () =>
  withRepository(async (store, root) => {
    replaceWithFifo(join(root, MARKER));

    await assertRejects(() => store.read(MARKER), Error, "not a regular file");
  }));

Deno.test("a read returns no bytes if a FIFO replaces the object after the check of its type", () =>
  withRepository(async (store, root) => {
    const { lstat } = Deno;
    const markerPath = join(root, MARKER);
    using _race = stubDeno("lstat", async (path) => {
      const info = await lstat(path);
      if (path === markerPath) replaceWithFifo(markerPath);
      return info;
    });

    const bytes = await store.read(MARKER);

    assertEquals(bytes, new Uint8Array());
  }));

Deno.test("a read returns the object if a FIFO replaces it after the check of its size", {
  // Only Linux can reopen a file whose name was replaced.
  ignore: Deno.build.os !== "linux",
}, () =>
  withRepository(async (store, root) => {
    const { open } = Deno;
    const markerPath = join(root, MARKER);
    using _race = stubDeno("open", (path, options) => {
      replaceWithFifo(markerPath);
      return open(path, options);
    });

    const bytes = await store.read(MARKER);

    assert((await Deno.lstat(markerPath)).isFifo);
    assertEquals(bytes, new TextEncoder().encode("{}"));
  }));
