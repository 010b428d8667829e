import { assertEquals, assertGreater } from "@std/assert";
import { globSync } from "node:fs";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { visitImports } from "./lint.ts";

const SOURCES = ["main.ts", "{base,cli,deploy,docs,pg,raft,server,std_stand_ins,tests}/**/*.{js,ts}"];

function importsOf(path: string, text: string): string[] {
  const targets: string[] = [];
  const create = (): Deno.lint.LintVisitor => visitImports(path, ({ target }) => target && targets.push(target));
  Deno.lint.runPlugin({ name: "graph", rules: { imports: { create } } }, path, text);
  return targets;
}

/** Returns the cycle that each back edge closes. */
function findCycles(files: ReadonlyMap<string, string>): string[] {
  const cycles: string[] = [];
  const done = new Set<string>();
  const visit = (path: string, way: readonly string[]): void => {
    if (way.includes(path)) {
      return void cycles.push([...way.slice(way.indexOf(path)), path].join(" -> "));
    }
    const text = files.get(path);
    if (done.has(path) || text === undefined) return;
    done.add(path);
    for (const target of importsOf(path, text)) visit(target, [...way, path]);
  };
  for (const path of files.keys()) visit(path, []);
  return cycles;
}

Deno.test("a cycle is found, also through an import of types", () => {
  const files = new Map([["a.ts", `import "./b.ts";`], ["b.ts", `import type { A } from "./a.ts";`]]);
  assertEquals(findCycles(files), ["a.ts -> b.ts -> a.ts"]);
});

Deno.test("the repository has no import cycle", () => {
  const paths = globSync(SOURCES, { cwd: REPOSITORY_ROOT }).sort();
  assertGreater(paths.length, 20);
  assertEquals(
    findCycles(new Map(paths.map((path) => [path, Deno.readTextFileSync(join(REPOSITORY_ROOT, path))]))),
    [],
  );
});
