// Tests the search of a data directory for "obstacles": files that would make a clone fail. The main thread inspects
// only the first `MAX_INLINE_ENTRIES` entries.

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import type { DataDir } from "../host/data_dir.ts";
import { inspectFiles, MAX_INLINE_ENTRIES } from "./inspect_files.ts";
import { inspectEntries } from "./listing.ts";

/** Creates a dangling symlink that is found only after `MAX_INLINE_ENTRIES` files, and returns its path. */
async function createLateDanglingLink(dataDir: string): Promise<string> {
  // A directory is read to its end before its subdirectories.
  const link = join(dataDir, "base/db/1259");
  await Deno.mkdir(join(dataDir, "base/db"), { recursive: true });
  await Deno.symlink("missing", link);
  for (let file = 1; file <= MAX_INLINE_ENTRIES; file++) await Deno.writeTextFile(join(dataDir, "base", `${file}`), "");
  return link;
}

Deno.test("inspectEntries() stops at its limit", () =>
  withTempDirectory(async (path) => {
    await createLateDanglingLink(path);

    const { isComplete, obstacles } = await inspectEntries({ path, secretPaths: [], maxEntries: MAX_INLINE_ENTRIES });

    assertEquals(isComplete, false);
    assertEquals(obstacles, []);
  }));

Deno.test("inspectFiles() finds a dangling symlink beyond the entries that the main thread inspects", () =>
  withTempDirectory(async (path) => {
    const link = await createLateDanglingLink(path);

    const { obstacles } = await inspectFiles({ path, options: {} } as DataDir);

    assertEquals(obstacles.map((obstacle) => obstacle.path), [link]);
  }));
