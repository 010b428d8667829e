import { assertEquals, assertGreater } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { checkArchitecture, describeRuleViolation } from "./mod.ts";

const NOT_SOURCES = new Set(["node_modules", "dist", "coverage"]);

async function readSources(folder = ""): Promise<Array<[string, string]>> {
  const found: Array<[string, string]> = [];
  for await (const entry of Deno.readDir(join(REPOSITORY_ROOT, folder))) {
    const path = folder === "" ? entry.name : `${folder}/${entry.name}`;
    if (entry.name.startsWith(".") || NOT_SOURCES.has(entry.name)) continue;
    if (entry.isDirectory) found.push(...await readSources(path));
    if (!entry.isFile || !/\.[jt]s$/.test(entry.name)) continue;
    found.push([path, await Deno.readTextFile(join(REPOSITORY_ROOT, path))]);
  }
  return found.sort();
}

Deno.test("the house keeps its own rules", async () => {
  const files = new Map(await readSources());

  assertGreater(files.size, 20);
  assertEquals(checkArchitecture(files).map(describeRuleViolation), []);
});
