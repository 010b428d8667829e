/**
 * Checks the repository's import graph: no cycles, and only the dependencies that each folder declares.
 *
 * @module
 */
import { assertEquals, assertGreater } from "@std/assert";
import { globSync } from "node:fs";
import { dirname, join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { isProduct, visitImports } from "./lint.ts";

type Graph = ReadonlyMap<string, readonly string[]>;

const SOURCES = ["main.ts", "{base,cli,deploy,docs,pg,raft,server,tests}/**/*.{js,ts}"];

function read(path: string): string {
  return Deno.readTextFileSync(join(REPOSITORY_ROOT, path));
}

/** The repository paths that a file imports, found with the linter's parser. */
function importsOf(path: string, text: string): string[] {
  const targets: string[] = [];
  const create = (): Deno.lint.LintVisitor => visitImports(path, ({ target }) => target && targets.push(target));
  Deno.lint.runPlugin({ name: "graph", rules: { imports: { create } } }, path, text);
  return targets;
}

/** Returns the cycle that each back edge closes. */
function findCycles(graph: Graph): string[] {
  const cycles: string[] = [];
  const visited = new Set<string>();
  const visit = (path: string, stack: readonly string[]): void => {
    if (stack.includes(path)) {
      cycles.push([...stack.slice(stack.indexOf(path)), path].join(" -> "));
      return;
    }
    if (visited.has(path)) return;
    visited.add(path);
    for (const target of graph.get(path) ?? []) visit(target, [...stack, path]);
  };
  for (const path of graph.keys()) visit(path, []);
  return cycles;
}

/** What each file imports. */
const FILES: Graph = new Map(
  globSync(SOURCES, { cwd: REPOSITORY_ROOT }).sort().map((path) => [path, importsOf(path, read(path))]),
);
/** The shipped files by folder. */
const FOLDERS: Graph = Map.groupBy([...FILES.keys()].filter((path) => isProduct(path) && path !== "main.ts"), dirname);

/** The other folders that a folder imports. Its `mod.ts` may also re-export its subfolders. */
function importedFolders(folder: string): string[] {
  const targets = (FOLDERS.get(folder) ?? []).flatMap((file) =>
    (FILES.get(file) ?? []).filter((target) => !(file.endsWith("/mod.ts") && target.startsWith(`${folder}/`)))
  );
  return [...new Set(targets.map(dirname))].filter((other) => other !== folder && FOLDERS.has(other));
}

/** Parses the sentence "May import: base, pg/cluster." of a folder's `mod.ts`. */
function allowedImports(folder: string): string[] {
  const list = /May import: ([^.]+)\./.exec(read(`${folder}/mod.ts`))?.[1];
  if (list === undefined) throw new Error(`${folder}/mod.ts has no sentence that begins with "May import:"`);
  return list.split(/[\s,*]+/);
}

/** The folders that a folder imports although its `mod.ts` does not allow them. */
function forbiddenImports(folder: string): string[] {
  const allowed = allowedImports(folder);
  // An entry includes its subfolders, unless it is a parent: siblings must be listed.
  const trees = allowed.filter((entry) => !folder.startsWith(`${entry}/`));
  const isAllowed = (other: string) => allowed.includes(other) || trees.some((tree) => other.startsWith(`${tree}/`));
  return importedFolders(folder).filter((other) => !isAllowed(other));
}

function exportedTypesOf(path: string): { name: string; path: string }[] {
  const declarations = read(path).matchAll(/^export (?:interface|type|class) (\w+)/gm);
  return Array.from(declarations, ([, name = ""]) => ({ name, path }));
}

Deno.test("findCycles() finds a cycle, even through a type import", () => {
  const graph = new Map([
    ["a.ts", importsOf("a.ts", `import "./b.ts";`)],
    ["b.ts", importsOf("b.ts", `import type { A } from "./a.ts";`)],
  ]);

  assertEquals(findCycles(graph), ["a.ts -> b.ts -> a.ts"]);
});

Deno.test("there is no import cycle between files", () => {
  // An empty graph would pass trivially.
  assertGreater(FILES.size, 20);
  assertEquals(findCycles(FILES), []);
});

Deno.test("there is no import cycle between shipped folders", () => {
  const graph = new Map(FOLDERS.keys().map((folder) => [folder, importedFolders(folder)]));

  assertEquals(findCycles(graph), []);
});

Deno.test("a folder imports only what its mod.ts allows", () => {
  const violations = [...FOLDERS.keys()].flatMap((folder) =>
    forbiddenImports(folder).map((other) => `${folder} -> ${other}`)
  );

  assertEquals(violations, []);
});

Deno.test("no two exported types of the shipped code share a name", () => {
  const types = [...FOLDERS.values()].flat().flatMap(exportedTypesOf);

  const namesakes = [...Map.groupBy(types, ({ name }) => name).values()].filter((group) => group.length > 1);

  assertEquals(namesakes, []);
});
