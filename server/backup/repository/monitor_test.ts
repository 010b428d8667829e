// The monitor checks a node's access to the backup repository. The marker (pgraft-target.json) tells the repository
// from an empty mount point.
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { listNames, readTextFileIfExists } from "../../../base/mod.ts";
import {
  applyArchiveCommand,
  type ArchiveCommand,
  ARCHIVES_FOLDER,
  type ArchiveState,
  createJsonObject,
  historyKey,
  IDENTITY_KEY,
  NO_ARCHIVE,
  repositoryProblems,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import { sampleArchive } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { openAsWriter } from "../../../tests/kits/server/backup/writer_kit.ts";
import { idleNode } from "../../../tests/kits/server/node_kit.ts";
import { REPOSITORY } from "../../../tests/wording/patterns/repository.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { LocalPostgres } from "../../postgres/local_postgres.ts";
import { generateBackupKey } from "../key_files.ts";
import { BackupMember } from "../member.ts";
import { RepositoryMonitor } from "./monitor.ts";
import { accessRepository, createRepositoryMarker } from "./repository.ts";

const NOT_MOUNTED = "mount it";

const KEYS = [generateBackupKey()];

/** Runs a test with the monitor of a newly started node, whose archive is in a directory. */
async function withArchive(
  run: (monitor: RepositoryMonitor, archive: WalArchive, problems: () => string) => Promise<void>,
): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-target-" });
  try {
    const { local, sql } = await idleNode([`--backup-repository=${root}`, "--cluster-name=shop"]);
    using access = await accessRepository(root, local.config.backup, local.signal);
    await createRepositoryMarker(access, "shop");
    const archive = sampleArchive({ target: root, marker: (await openAsWriter(root, KEYS)).marker });
    let state: ArchiveState = { ...NO_ARCHIVE, keys: KEYS, archive };
    const ha = Object.assign(sql.context.ha, { confirm: () => Promise.resolve() });
    const member = Object.assign(new BackupMember(ha, {} as LocalPostgres), {
      state: () => state,
      propose(command: ArchiveCommand): Promise<void> {
        ({ state } = applyArchiveCommand(state, command, { index: 1, openEpoch: 2 }));
        return Promise.resolve();
      },
    });
    await run(
      new RepositoryMonitor(member),
      archive,
      () => repositoryProblems(state, [local.id], (id) => `node ${id}`).join(),
    );
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

Deno.test("a lost marker is rewritten only if an authentic object of the archive exists", async () => {
  const cases: [keyOf: (id: string) => string, isGenuine: boolean][] = [
    [(id) => `${ARCHIVES_FOLDER}/${id}`, true],
    [(id) => `${id}/history/00000002`, true],
    [(id) => `${id}/catalog/1`, true],
    [(id) => `${id}/catalog/1`, false],
  ];
  for (const [keyOf, isGenuine] of cases) {
    await withArchive(async (monitor, { id, target, marker }, problems) => {
      const writer = await openAsWriter(target, isGenuine ? KEYS : [generateBackupKey()]);
      await createJsonObject(writer.store, keyOf(id), {});
      await Deno.remove(`${target}/pgraft-target.json`);

      await monitor.run();

      assertMatch(problems(), isGenuine ? /^$/ : REPOSITORY.markerLost);
      const markerText = await readTextFileIfExists(`${target}/pgraft-target.json`);
      assertEquals(markerText?.includes(marker) ?? false, isGenuine);
    });
  }
});

Deno.test("a copy of the repository is readable, but is not used for the archive until the move is committed", () =>
  withArchive(async (monitor, archive) => {
    await monitor.run();

    assertEquals(monitor.copyOf(archive), null);
    for (const elsewhere of [{ ...archive, target: "/old" }, { ...archive, endpoint: "https://old.example" }]) {
      assertEquals(monitor.copyOf(elsewhere)?.location.target, archive.target);
      await assertRejects(() => monitor.require(elsewhere), Error, "has not been moved");
      await monitor.requireAnyLocation(elsewhere);
    }
  }));

Deno.test("an unwritable repository is reported, and objects can still be removed from it", () =>
  withArchive(async (monitor, archive, problems) => {
    const { store } = await openAsWriter(archive.target, KEYS);
    await createJsonObject(store, "old/part", {});

    // No draft can be written from now on, not even by root.
    await Deno.remove(`${archive.target}/.drafts`);
    await Deno.writeTextFile(`${archive.target}/.drafts`, "");

    await monitor.run();
    assertMatch(problems(), /Could not use the (?:bucket|directory)/);

    const target = await monitor.require(archive);
    await assertRejects(() => createJsonObject(target.store, "old/other", {}));
    await target.store.remove("old/part");
    assertEquals(await store.list("old"), []);
  }));

Deno.test("nothing is written to a repository directory that has just been unmounted", () =>
  withArchive(async (monitor, archive, problems) => {
    const { id, target } = archive;
    const store = (await openAsWriter(target, KEYS)).archive(id);
    await createJsonObject(store, IDENTITY_KEY, {});

    // An unmounted file system leaves an empty directory.
    for (const name of await listNames(target)) await Deno.remove(`${target}/${name}`, { recursive: true });

    // An upload that succeeded now would make that directory look like the archive.
    for (const key of [IDENTITY_KEY, historyKey(2)]) {
      await assertRejects(() => createJsonObject(store, key, {}), Error, NOT_MOUNTED);
    }

    await monitor.run();
    assertMatch(problems(), REPOSITORY.markerLost);

    // A node that saw the archive a moment ago must not create the marker either.
    using access = await accessRepository(target, {} as NodeConfig["backup"], new AbortController().signal);
    await assertRejects(() => createRepositoryMarker(access, "shop", archive), Error, NOT_MOUNTED);
    assertEquals((await listNames(target)).filter((name) => name !== ".drafts"), []);
  }));
