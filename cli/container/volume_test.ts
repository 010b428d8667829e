import { assertEquals, assertRejects } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { dirname, join, relative } from "node:path";
import { listNames } from "../../base/mod.ts";
import { moveDatabaseDown } from "./move_database.ts";
import { findVolumeLayout, type VolumeQuery } from "./volume.ts";

const assertWording = wordingOf(import.meta.url);

/** Runs a test on a temporary home directory with a volume at `mount`. Each file holds `17`, as PG_VERSION would. */
async function withVolume(
  mount: string,
  files: readonly string[],
  run: (query: VolumeQuery) => Promise<void>,
): Promise<void> {
  const home = await Deno.makeTempDir();
  try {
    for (const file of files) {
      await Deno.mkdir(dirname(join(home, file)), { recursive: true });
      await Deno.writeTextFile(join(home, file), "17\n");
    }
    await run({ home, pgdata: "", major: "17", nextMajor: "", mounts: ["/", join(home, mount)] });
  } finally {
    await Deno.remove(home, { recursive: true });
  }
}

/** Returns the message with which a volume is refused, without its temporary path. */
async function refusalOf(query: VolumeQuery): Promise<string> {
  const error = await assertRejects(() => findVolumeLayout(query), Error);
  return error.message.replaceAll(query.home, "HOME");
}

Deno.test("findVolumeLayout() finds the database wherever its volume is mounted", async () => {
  const cases: [mount: string, files: string[], dataDir: string, database: string][] = [
    ["", [], "17/docker", "none"],
    ["", [".pgraft-image", "data/.empty"], "17/docker", "none"],
    ["", ["17/docker/PG_VERSION"], "17/docker", "in_place"],
    ["", ["data/PG_VERSION"], "data", "in_place"],
    // An upgrade keeps the directory's name, and may be interrupted between its two renames.
    ["", ["16/docker/PG_VERSION", "16/docker.pgraft-former/PG_VERSION"], "16/docker", "in_place"],
    ["", ["pgraft/raft/log", "data.pgraft-former/PG_VERSION"], "data", "none"],
    ["", ["PG_VERSION"], "pgdata", "at_top"],
    ["", ["pgdata/PG_VERSION"], "pgdata", "in_place"],
    ["data", [], "data/pgdata", "none"],
    ["data", ["data/PG_VERSION"], "data/pgdata", "at_top"],
    ["data", ["data/pgdata/PG_VERSION"], "data/pgdata", "in_place"],
  ];
  for (const [mount, files, ...expected] of cases) {
    await withVolume(mount, files, async (query) => {
      const { dataDir, database } = await findVolumeLayout(query);
      assertEquals([relative(query.home, dataDir), database], expected);
    });
  }
});

Deno.test("findVolumeLayout() refuses to create an empty database beside data that it would not use", async (t) => {
  await withVolume("", ["17/docker/PG_VERSION"], async (query) => {
    await assertWording(t, await refusalOf({ ...query, major: "18" }));
  });
  await withVolume("data", ["data/17/docker/PG_VERSION"], async (query) => {
    await assertWording(t, await refusalOf(query));
  });
  await withVolume("", ["data/.empty"], async (query) => {
    await assertWording(t, await refusalOf(query));
  });
});

Deno.test("findVolumeLayout() picks the data's major version in a two-version image, or else the first", async (t) => {
  const cases: [files: string[], major: string, nextMajor: string, expected: string][] = [
    [[], "16", "17", "16"],
    [["17/docker/PG_VERSION"], "17", "18", "17"],
    [["17/docker/PG_VERSION"], "16", "17", "17"],
    // An upgrade keeps the directory's name.
    [["16/docker/PG_VERSION"], "16", "17", "17"],
  ];
  for (const [files, major, nextMajor, expected] of cases) {
    await withVolume("", files, async (query) => {
      assertEquals((await findVolumeLayout({ ...query, major, nextMajor })).major, expected);
    });
  }
  await withVolume("", ["17/docker/PG_VERSION"], async (query) => {
    await assertWording(t, await refusalOf({ ...query, major: "18", nextMajor: "19" }));
  });
});

Deno.test("moveDatabaseDown() resumes after a crash", () =>
  withVolume("data", ["data/pgdata.moving/PG_VERSION", "data/base/1", "data/lost+found/x"], async (query) => {
    const layout = await findVolumeLayout(query);
    assertEquals(layout.database, "at_top");

    await moveDatabaseDown(layout);
    assertEquals(await listNames(layout.dataDir), ["PG_VERSION", "base"]);
    assertEquals(await listNames(dirname(layout.dataDir)), ["lost+found", "pgdata"]);
  }));
