// pgraft's image has to find the data in a volume of the official PostgreSQL image. Paths here are relative to "home",
// which stands for /var/lib/postgresql. Up to version 17 that image mounts its volume at "data" and uses it as the data
// directory. From 18 on, it mounts the volume at home and uses "MAJOR/docker".
//
// pgraft can't use a mount point as a data directory, so it moves a database that is "at_top" of a volume down into
// "pgdata". A database that is "in_place" needs no move. Unless a test says otherwise, both the image and the database
// have PostgreSQL 17.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { dirname, join, relative } from "node:path";
import { listNames } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { moveDatabaseDown } from "./move_database.ts";
import { findVolumeLayout, type VolumeLayout, type VolumeQuery } from "./volume.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

interface Container {
  /** Where the volume is mounted; by default at home. */
  readonly mount?: string;
  /** The files that exist. Each holds "17", as PG_VERSION would. */
  readonly files: readonly string[];
  /** The image's version of PostgreSQL. */
  readonly major?: string;
  /** The second version, in an image for upgrades. */
  readonly nextMajor?: string;
}

/** Creates a container's files in a temporary home directory, and calls `run` with the query for them. */
function withContainer<T>(container: Container, run: (query: VolumeQuery) => Promise<T>): Promise<T> {
  const { mount = "", files, major = "17", nextMajor = "" } = container;
  return withTempDirectory(async (home) => {
    for (const file of files) {
      await Deno.mkdir(dirname(join(home, file)), { recursive: true });
      await Deno.writeTextFile(join(home, file), "17\n");
    }
    return await run({ home, pgdata: "", major, nextMajor, mounts: ["/", join(home, mount)] });
  });
}

/** Returns where `findVolumeLayout()` locates the data. */
function locate(container: Container): Promise<Pick<VolumeLayout, "dataDir" | "database">> {
  return withContainer(container, async (query) => {
    const { dataDir, database } = await findVolumeLayout(query);
    return { dataDir: relative(query.home, dataDir), database };
  });
}

/** Returns the version that `findVolumeLayout()` selects. */
async function selectedMajor(container: Container): Promise<string> {
  const { major } = await withContainer(container, findVolumeLayout);
  return major;
}

/** Expects `findVolumeLayout()` to reject, and returns its message without the temporary path. */
function refusalOf(container: Container): Promise<string> {
  return withContainer(container, async (query) => {
    const error = await assertRejects(() => findVolumeLayout(query), Error);
    return error.message.replaceAll(query.home, "HOME");
  });
}

Deno.test("findVolumeLayout() puts a new database in MAJOR/docker of a volume at home", async () => {
  assertEquals(await locate({ files: [] }), { dataDir: "17/docker", database: "none" });
});

Deno.test("findVolumeLayout() puts a new database in pgdata of a volume at data", async () => {
  assertEquals(await locate({ mount: "data", files: [] }), { dataDir: "data/pgdata", database: "none" });
});

Deno.test("findVolumeLayout() finds a database in each known directory of a volume at home", async () => {
  for (const dataDir of ["17/docker", "data", "pgdata"]) {
    assertEquals(await locate({ files: [`${dataDir}/PG_VERSION`] }), { dataDir, database: "in_place" });
  }
});

Deno.test("findVolumeLayout() finds a database at the top of a volume at home", async () => {
  assertEquals(await locate({ files: ["PG_VERSION"] }), { dataDir: "pgdata", database: "at_top" });
});

Deno.test("findVolumeLayout() finds a database at the top of a volume at data", async () => {
  const location = await locate({ mount: "data", files: ["data/PG_VERSION"] });

  assertEquals(location, { dataDir: "data/pgdata", database: "at_top" });
});

Deno.test("findVolumeLayout() finds a database that was moved down in a volume at data", async () => {
  const location = await locate({ mount: "data", files: ["data/pgdata/PG_VERSION"] });

  assertEquals(location, { dataDir: "data/pgdata", database: "in_place" });
});

Deno.test("findVolumeLayout() finds an upgraded database in the directory of its former version", async () => {
  // An upgrade keeps the directory's name, and moves the old files to NAME.pgraft-former.
  const location = await locate({ files: ["16/docker/PG_VERSION", "16/docker.pgraft-former/PG_VERSION"] });

  assertEquals(location, { dataDir: "16/docker", database: "in_place" });
});

Deno.test("findVolumeLayout() keeps the data directory of an upgrade that stopped between its renames", async () => {
  // The Raft log shows that pgraft has run on this volume.
  const location = await locate({ files: ["pgraft/raft/log", "data.pgraft-former/PG_VERSION"] });

  assertEquals(location, { dataDir: "data", database: "none" });
});

Deno.test("findVolumeLayout() refuses a database of another major version", async (t) => {
  const message = await refusalOf({ files: ["17/docker/PG_VERSION"], major: "18" });

  assertStringIncludes(message, "initialized by PostgreSQL 17, but this image provides PostgreSQL 18");
  await assertWording(t, message);
});

Deno.test("findVolumeLayout() refuses to create a database beside one in an unexpected directory", async (t) => {
  const message = await refusalOf({ mount: "data", files: ["data/17/docker/PG_VERSION"] });

  assertStringIncludes(message, "unexpected directory of the volume: HOME/data/17/docker");
  await assertWording(t, message);
});

Deno.test("findVolumeLayout() refuses a volume whose database was left in an anonymous volume", async (t) => {
  // The official image mounted its anonymous volume at "data", and only that directory remains.
  const message = await refusalOf({ files: ["data/.empty"] });

  assertStringIncludes(message, "stored the database in an anonymous volume");
  await assertWording(t, message);
});

Deno.test("findVolumeLayout() suspects no anonymous volume if the volume was new to pgraft's image", async () => {
  // The container engine copies .pgraft-image into every new volume.
  const location = await locate({ files: [".pgraft-image", "data/.empty"] });

  assertEquals(location, { dataDir: "17/docker", database: "none" });
});

Deno.test("findVolumeLayout() selects the first of an image's two versions for a new database", async () => {
  assertEquals(await selectedMajor({ files: [], major: "16", nextMajor: "17" }), "16");
});

Deno.test("findVolumeLayout() selects whichever of an image's two versions the database has", async () => {
  const files = ["17/docker/PG_VERSION"];

  assertEquals(await selectedMajor({ files, major: "17", nextMajor: "18" }), "17");
  assertEquals(await selectedMajor({ files, major: "16", nextMajor: "17" }), "17");
});

Deno.test("findVolumeLayout() takes the version from PG_VERSION, not from the directory's name", async () => {
  // PG_VERSION holds 17, as every file does here.
  assertEquals(await selectedMajor({ files: ["16/docker/PG_VERSION"], major: "16", nextMajor: "17" }), "17");
});

Deno.test("findVolumeLayout() refuses a database that has neither of an image's two versions", async (t) => {
  const message = await refusalOf({ files: ["17/docker/PG_VERSION"], major: "18", nextMajor: "19" });

  assertStringIncludes(message, "initialized by PostgreSQL 17, but this image provides PostgreSQL 18 and 19");
  await assertWording(t, message);
});

/** A crash has interrupted the move: PG_VERSION is in the staging directory, and "base" is still at the top. */
const HALF_MOVED = { mount: "data", files: ["data/pgdata.moving/PG_VERSION", "data/base/1", "data/lost+found/x"] };

Deno.test("findVolumeLayout() reports a half-moved database as still at the top", async () => {
  assertEquals(await locate(HALF_MOVED), { dataDir: "data/pgdata", database: "at_top" });
});

Deno.test("moveDatabaseDown() resumes after a crash", () =>
  withContainer(HALF_MOVED, async (query) => {
    const layout = await findVolumeLayout(query);

    await moveDatabaseDown(layout);

    assertEquals(await listNames(join(query.home, "data/pgdata")), ["PG_VERSION", "base"]);
    assertEquals(await listNames(join(query.home, "data")), ["lost+found", "pgdata"]);
  }));
