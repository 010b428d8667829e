/**
 * The lint rules have lists of files and exemptions. These tests keep stale entries out of them.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import * as lists from "./listed_paths.ts";

Deno.test("every path that a lint rule lists exists", () => {
  const paths = Object.values(lists).flatMap((list) => Array.isArray(list) ? list : Object.keys(list));

  assertEquals(paths.filter((path) => !existsSync(join(REPOSITORY_ROOT, path))), []);
});

Deno.test("every function and deletion that a lint rule exempts is still in its file", () => {
  const exemptions = [lists.FUNCTIONS_THAT_USE_FILES, lists.HARMLESS_DELETIONS].flatMap((list) => Object.entries(list));

  for (const [path, names] of exemptions) {
    const source = Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
    assertEquals(names.filter((name) => !source.includes(name)), [], path);
  }
});
