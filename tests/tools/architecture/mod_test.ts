import { assertEquals } from "@std/assert";
import { checkArchitecture } from "./mod.ts";

const calls = (count: number): string => "    a();\n".repeat(count);

/** A file, its text, and the one violation in it. */
const CASES: readonly (readonly [string, string, string | null])[] = [
  ["pg/a.ts", `import "../raft/mod.ts";`, "pg may not import raft"],
  ["pg/a.ts", `import("../tests/kits/a.ts");`, "pg may not import tests"],
  ["pg/a_test.ts", `import "../tests/kits/a.ts";`, null],
  [
    "server/a.ts",
    `import "../raft/a.ts";`,
    "raft/a.ts is past the door raft/mod.ts",
  ],
  [
    "server/state/a.ts",
    `import "../mod.ts"; import "../api/mod.ts";`,
    "server/state may not import server/api",
  ],
  ["pg/a.ts", `import "./a.ts";`, "Import cycle: pg/a.ts -> pg/a.ts"],
  ["pg/a_kit.ts", "", "A test kit belongs in tests/kits/"],
  ["raft/core/a.ts", "Date.now();", "A pure folder may not say Date.now"],
  [
    "raft/core/a.ts",
    `import "node:fs";`,
    "A pure folder may not import node:fs",
  ],
  ["pg/a.ts", "Deno.chown(a, 1, 1);", "Only server/os_user may say chown"],
  ["cli/serve.ts", "Deno.open(a);", "Code that root runs may not open a file"],
  ["pg/a.ts", `run("select now()");`, "SQL names no schema for now"],
  ["pg/agent/a.ts", "agent.a.x = 1;", "Only its owner may write agent.a.x"],
  ["pg/a.ts", calls(1001), "1001 lines, more than 1000"],
  ["pg/a.ts", `const A = [\n${calls(1001)}];`, null],
  [
    "pg/a.ts",
    `function f() {\n${calls(119)}}`,
    "121 lines, more than 120: function f() {",
  ],
  ["pg/a.ts", `function f() {\n  switch (a) {\n${calls(119)}  }\n}`, null],
];

Deno.test("each rule finds its violation", () => {
  for (const [path, text, want] of CASES) {
    const files = new Map([[path, text], ["server/api/mod.ts", ""]]);
    const found = checkArchitecture(files).map(({ message }) => message);
    assertEquals(found, want === null ? [] : [want]);
  }
});
