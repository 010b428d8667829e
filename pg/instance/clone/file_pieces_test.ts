import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { listBackup } from "./listing.ts";

Deno.test("listBackup() skips the tablespace directories of other major versions", async () => {
  await using stack = new AsyncDisposableStack();
  const root = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const [dataDir, location] = [join(root, "data"), join(root, "space")];

  for (const name of ["PG_15_1", "PG_18_2"]) {
    await Deno.mkdir(join(location, name, "5"), { recursive: true });
    await Deno.writeTextFile(join(location, name, "5", "16384"), "");
  }

  await Deno.mkdir(join(dataDir, "pg_tblspc"), { recursive: true });
  await Deno.symlink(location, join(dataDir, "pg_tblspc", "9"));
  const paths = async (): Promise<string[]> => (await listBackup(dataDir)).files.map(({ path }) => path).sort();

  // Without PG_VERSION, the major version is unknown.
  assertEquals(await paths(), ["pg_tblspc/9/PG_15_1/5/16384", "pg_tblspc/9/PG_18_2/5/16384"]);

  await Deno.writeTextFile(join(dataDir, "PG_VERSION"), "18\n");
  assertEquals(await paths(), ["PG_VERSION", "pg_tblspc/9/PG_18_2/5/16384"]);
});
