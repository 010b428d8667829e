/**
 * Checks what a node loads at its start, by following the static imports of its entry point, server/run.ts.
 *
 * @module
 */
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

/** The URLs of all modules that a file imports statically, directly or through others. */
async function staticImportsOf(path: string): Promise<Set<string>> {
  const info = new Deno.Command(Deno.execPath(), { args: ["info", "--json", path], cwd: REPOSITORY_ROOT });
  const { stdout } = await info.output();
  const { roots, modules } = v.parse(GRAPH, JSON.parse(new TextDecoder().decode(stdout)));

  // A Set's iterator also visits the entries that are added meanwhile.
  const urls = new Set(roots);
  for (const url of urls) {
    const dependencies = modules.find(({ specifier }) => specifier === url)?.dependencies ?? [];
    for (const { code, isDynamic } of dependencies) {
      if (code?.specifier && !isDynamic) urls.add(code.specifier);
    }
  }
  return urls;
}

/** Throws if the file has moved, so that a stale path cannot pass. */
function urlOf(path: string): string {
  return pathToFileURL(Deno.realPathSync(join(REPOSITORY_ROOT, path))).href;
}

Deno.test("a node does not load the modules of optional features at its start", async () => {
  const loaded = await staticImportsOf("server/run.ts");

  // A feature's routes are always loaded.
  assert(loaded.has(urlOf("server/backup/api/routes.ts")), "the search has not reached the features");
  assertEquals(ON_DEMAND.filter((path) => loaded.has(urlOf(path))), []);
});
