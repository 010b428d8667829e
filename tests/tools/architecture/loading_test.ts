import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import * as v from "valibot";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** The parts of the output of `deno info --json` that the test reads. */
const DEPENDENCY = v.object({
  code: v.optional(v.object({ specifier: v.optional(v.string()) })),
  isDynamic: v.optional(v.boolean()),
});
const GRAPH = v.object({
  roots: v.array(v.string()),
  modules: v.array(v.object({ specifier: v.string(), dependencies: v.optional(v.array(DEPENDENCY), []) })),
});
/**
 * Modules of optional features, which must be imported dynamically. Their routes, settings and state are always loaded.
 */
const ON_DEMAND = [
  "pg/backup/postgres/mod.ts",
  "server/adopt/coordinator/attempt.ts",
  "server/backup/archiver/archiving.ts",
  "server/backup/storage/directory.ts",
  "server/backup/storage/rclone.ts",
  "server/backup/repository/repository.ts",
  "server/backup/storage/s3.ts",
  "server/router/data_path/loop/worker.ts",
  "server/router/router.ts",
];

Deno.test("a node loads the router and backups only when they are configured", async () => {
  const info = new Deno.Command(Deno.execPath(), { args: ["info", "--json", "server/run.ts"], cwd: REPOSITORY_ROOT });
  const { roots, modules } = v.parse(GRAPH, JSON.parse(new TextDecoder().decode((await info.output()).stdout)));

  // Follow the static imports. A Set's iterator also visits the entries that are added meanwhile.
  const loaded = new Set(roots);
  for (const url of loaded) {
    for (const { code, isDynamic } of modules.find(({ specifier }) => specifier === url)?.dependencies ?? []) {
      if (code?.specifier && !isDynamic) loaded.add(code.specifier);
    }
  }

  // The walk does reach the features.
  assert([...loaded].some((url) => url.endsWith("/server/backup/api/routes.ts")));
  // realPathSync() throws if a listed file has moved.
  const urls = ON_DEMAND.map((path) => pathToFileURL(Deno.realPathSync(join(REPOSITORY_ROOT, path))).href);
  assertEquals(urls.filter((url) => loaded.has(url)), []);
});
