import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { withTempDirectory } from "../../../tests/kits/base/directory.ts";
import { listBackup } from "./listing.ts";

/** Creates a data directory with tablespace 9, whose location has one file each of PostgreSQL 15 and 18. */
async function createDataDirWithSharedTablespace(root: string): Promise<string> {
  const dataDir = join(root, "data");
  const location = join(root, "space");
  for (const name of ["PG_15_1", "PG_18_2"]) {
    await Deno.mkdir(join(location, name, "5"), { recursive: true });
    await Deno.writeTextFile(join(location, name, "5", "16384"), "");
  }

  await Deno.mkdir(join(dataDir, "pg_tblspc"), { recursive: true });
  await Deno.symlink(location, join(dataDir, "pg_tblspc", "9"));
  return dataDir;
}

async function listedPaths(dataDir: string): Promise<string[]> {
  const { files } = await listBackup(dataDir);
  return files.map(({ path }) => path).sort();
}

Deno.test("listBackup() skips the tablespace directories of other major versions", () =>
  withTempDirectory(async (root) => {
    const dataDir = await createDataDirWithSharedTablespace(root);
    await Deno.writeTextFile(join(dataDir, "PG_VERSION"), "18\n");

    assertEquals(await listedPaths(dataDir), ["PG_VERSION", "pg_tblspc/9/PG_18_2/5/16384"]);
  }));

Deno.test("listBackup() lists the tablespace directories of all versions if PG_VERSION is missing", () =>
  withTempDirectory(async (root) => {
    const dataDir = await createDataDirWithSharedTablespace(root);

    assertEquals(await listedPaths(dataDir), ["pg_tblspc/9/PG_15_1/5/16384", "pg_tblspc/9/PG_18_2/5/16384"]);
  }));
