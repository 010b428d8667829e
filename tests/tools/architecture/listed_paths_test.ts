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
  // A list is an array of paths, or an object with paths as its keys.
  const paths = Object.values(lists).flatMap((list) => Array.isArray(list) ? list : Object.keys(list));

  const missing = paths.filter((path) => !existsSync(join(REPOSITORY_ROOT, path)));

  assertEquals(missing, []);
});

/** Takes pieces of code by file, and returns those that their file no longer contains. */
function findStale(exemptions: Readonly<Record<string, readonly string[]>>): string[] {
  return Object.entries(exemptions).flatMap(([path, pieces]) => {
    const source = Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
    return pieces.filter((piece) => !source.includes(piece)).map((piece) => `${path}: ${piece}`);
  });
}

Deno.test("every function that may use files as root is still in its file", () => {
  assertEquals(findStale(lists.FUNCTIONS_THAT_USE_FILES), []);
});

Deno.test("every deletion that is listed as harmless is still in its file", () => {
  assertEquals(findStale(lists.HARMLESS_DELETIONS), []);
});
