// The monitor checks a node's access to the backup repository, and reports problems to the cluster. Here, the
// repository is a directory, and the cluster's backups and WAL (its archive) are in the folder "a".
//
// The "marker" is a file with the repository's ID. It tells the repository from an empty mount point. The cluster
// remembers that ID in `archive.marker`.

import { assertEquals, assertMatch, assertRejects, assertStringIncludes } from "@std/assert";
import { listNames, pathExists } from "../../../base/mod.ts";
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

const MARKER = "pgraft-target.json";
/** The folder in which objects are written before they get their names. */
const DRAFTS = ".drafts";
/** The advice in the error for a directory without a marker. */
const NOT_MOUNTED = "mount it";
/** The cluster's keys, with which its objects are authenticated. */
const KEYS = [generateBackupKey()];

interface Fixture {
  readonly root: string;
  readonly monitor: RepositoryMonitor;
  /** What the cluster knows about its archive. Its path, `target`, is `root`. */
  readonly archive: WalArchive;
  /** The problems that the cluster knows of, as one text. */
  problems(): string;
}

/** Any of these, written with the cluster's key, proves that the directory is the repository. */
const OBJECTS_OF_ARCHIVE = {
  "identity": `${ARCHIVES_FOLDER}/a`,
  "timeline history": "a/history/00000002",
  "catalog": "a/catalog/1",
};

for (const [name, key] of Object.entries(OBJECTS_OF_ARCHIVE)) {
  Deno.test(`a lost marker is rewritten if the archive's ${name} is there`, () =>
    withMonitor(async ({ root, monitor, archive, problems }) => {
      const { store } = await openAsWriter(root, KEYS);
      await createJsonObject(store, key, {});
      await Deno.remove(`${root}/${MARKER}`);

      await monitor.run();

      assertEquals(problems(), "");
      assertStringIncludes(await Deno.readTextFile(`${root}/${MARKER}`), archive.marker);
    }));
}

Deno.test("a lost marker is not rewritten for an object with a foreign key", () =>
  withMonitor(async ({ root, monitor, problems }) => {
    const forger = await openAsWriter(root, [generateBackupKey()]);
    await createJsonObject(forger.store, "a/catalog/1", {});
    await Deno.remove(`${root}/${MARKER}`);

    await monitor.run();

    assertMatch(problems(), REPOSITORY.markerLost);
    assertEquals(await pathExists(`${root}/${MARKER}`), false);
  }));

// The node's repository is a copy if it has the archive's marker, while the cluster has the archive somewhere else.

Deno.test("the repository is no copy if it is where the cluster has its archive", () =>
  withMonitor(async ({ monitor, archive }) => {
    await monitor.run();

    assertEquals(monitor.copyOf(archive), null);
  }));

const OTHER_LOCATIONS = { path: { target: "/old" }, endpoint: { endpoint: "https://old.example" } };

for (const [name, location] of Object.entries(OTHER_LOCATIONS)) {
  Deno.test(`a copy of a repository with another ${name} is only readable until the archive is moved`, () =>
    withMonitor(async ({ root, monitor, archive }) => {
      const archiveElsewhere = { ...archive, ...location };

      await monitor.run();

      assertEquals(monitor.copyOf(archiveElsewhere)?.location.target, root);
      // require() opens the repository for archiving, whereas requireAnyLocation() is enough for reading.
      await assertRejects(() => monitor.require(archiveElsewhere), Error, "has not been moved");
      await monitor.requireAnyLocation(archiveElsewhere);
    }));
}

/** Puts a file in place of the folder for drafts, so that the creation of objects fails even for root. */
async function makeUnwritable(root: string): Promise<void> {
  await Deno.remove(`${root}/${DRAFTS}`);
  await Deno.writeTextFile(`${root}/${DRAFTS}`, "");
}

Deno.test("an unwritable repository is reported", () =>
  withMonitor(async ({ root, monitor, problems }) => {
    await makeUnwritable(root);

    await monitor.run();

    assertMatch(problems(), /Could not use the (?:bucket|directory)/);
  }));

Deno.test("objects can still be removed from an unwritable repository", () =>
  withMonitor(async ({ root, monitor, archive }) => {
    const writer = await openAsWriter(root, KEYS);
    await createJsonObject(writer.store, "old/part", {});
    await makeUnwritable(root);
    await monitor.run();
    const { store } = await monitor.require(archive);
    await assertRejects(() => createJsonObject(store, "old/other", {}));

    await store.remove("old/part");

    assertEquals(await writer.store.list("old"), []);
  }));

/** An unmounted file system leaves an empty directory. */
async function unmount(root: string): Promise<void> {
  for (const name of await listNames(root)) await Deno.remove(`${root}/${name}`, { recursive: true });
}

async function assertHasNoObjects(root: string): Promise<void> {
  assertEquals((await listNames(root)).filter((name) => name !== DRAFTS), []);
}

Deno.test("an upload fails if the repository has just been unmounted", () =>
  withMonitor(async ({ root, archive }) => {
    const store = (await openAsWriter(root, KEYS)).archive(archive.id);
    await createJsonObject(store, IDENTITY_KEY, {});

    await unmount(root);

    // Either object would make the empty directory look like the archive.
    await assertRejects(() => createJsonObject(store, IDENTITY_KEY, {}), Error, NOT_MOUNTED);
    await assertRejects(() => createJsonObject(store, historyKey(2), {}), Error, NOT_MOUNTED);
    await assertHasNoObjects(root);
  }));

Deno.test("an unmounted repository is reported, and gets no new marker", () =>
  withMonitor(async ({ root, monitor, problems }) => {
    await unmount(root);

    await monitor.run();

    assertMatch(problems(), REPOSITORY.markerLost);
    await assertHasNoObjects(root);
  }));

Deno.test("createRepositoryMarker() does not restore an archive's marker in an unmounted repository", () =>
  withMonitor(async ({ root, archive }) => {
    await unmount(root);
    using access = await accessRepository(root, {} as NodeConfig["backup"], new AbortController().signal);

    await assertRejects(() => createRepositoryMarker(access, "shop", archive), Error, NOT_MOUNTED);

    await assertHasNoObjects(root);
  }));

/** Runs a test with the monitor of a newly started node, and a repository that has only its marker. */
async function withMonitor(run: (fixture: Fixture) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-target-" });
  try {
    const { local, sql } = await idleNode([`--backup-repository=${root}`, "--cluster-name=shop"]);
    using access = await accessRepository(root, local.config.backup, local.signal);
    await createRepositoryMarker(access, "shop");
    const archive = sampleArchive({ target: root, marker: (await openAsWriter(root, KEYS)).marker });
    let state: ArchiveState = { ...NO_ARCHIVE, keys: KEYS, archive };
    const ha = Object.assign(sql.context.ha, { confirm: () => Promise.resolve() });
    // Commands are applied at once, in place of Raft.
    const member = Object.assign(new BackupMember(ha, {} as LocalPostgres), {
      state: () => state,
      propose(command: ArchiveCommand): Promise<void> {
        ({ state } = applyArchiveCommand(state, command, { index: 1, openEpoch: 2 }));
        return Promise.resolve();
      },
    });
    const problems = (): string => repositoryProblems(state, [local.id], (id) => `node ${id}`).join();
    await run({ root, monitor: new RepositoryMonitor(member), archive, problems });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}
