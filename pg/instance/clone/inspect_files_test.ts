import { assertEquals } from "@std/assert";
import { join } from "node:path";
import type { DataDir } from "../host/data_dir.ts";
import { inspectFiles, MAX_INLINE_ENTRIES } from "./inspect_files.ts";
import { inspectEntries } from "./listing.ts";

function createRelationFiles(directory: string, count: number): void {
  for (let filenode = 1; filenode <= count; filenode++) Deno.writeTextFileSync(join(directory, `${filenode}`), "");
}

Deno.test("inspectFiles() finds a dangling symlink beyond the entries that the main thread inspects", async () => {
  const path = await Deno.makeTempDir({ prefix: "pgraft-listing-" });
  try {
    // A directory is read to its end before its subdirectories.
    const link = join(path, "base/db/1259");
    await Deno.mkdir(join(path, "base/db"), { recursive: true });
    await Deno.symlink("missing", link);
    createRelationFiles(join(path, "base"), MAX_INLINE_ENTRIES);

    const inline = await inspectEntries({ path, secretPaths: [], maxEntries: MAX_INLINE_ENTRIES });
    assertEquals([inline.isComplete, inline.obstacles], [false, []]);

    const { obstacles } = await inspectFiles({ path, options: {} } as DataDir);
    assertEquals(obstacles.map((obstacle) => obstacle.path), [link]);
  } finally {
    await Deno.remove(path, { recursive: true });
  }
});
