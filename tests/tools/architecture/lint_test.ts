/**
 * Tests the project's own lint rules, by running the plugin on snippets under made-up paths.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import plugin from "./lint.ts";

/** An expression that spans `count + 1` lines. */
const calls = (count: number): string => "a(),\n".repeat(count) + "a()";
const UNGUARDED_DELETION = "may destroy the only good copy: call it in destroy(), or use destroyPath()";
const ONLY_PRIVILEGED_FILES = "Only server/platform/os/user.ts and server/platform/os/root_files.ts may use";
const HIDES_ERRORS = "This hides every error: handle the expected one, or log it";
const NOT_AWAITED = "Nobody waits for this: await it, or spawn it in a Scope";
const BROKEN_PLACEHOLDER = "This placeholder is broken across lines: name the value first, or split the sentence";

/** For each rule, snippets with the messages that they must cause. A row without a message is valid code. */
const CASES: Readonly<Record<string, readonly (readonly [path: string, text: string, ...messages: string[]])[]>> = {
  layout: [
    ["lib/a.ts", "", "lib is not listed in ARROWS"],
    ["server/misc/a.ts", "", "server/misc is not listed in SERVER_FOLDERS"],
    ["pg/a_kit.ts", "", "A test kit belongs in tests/kits/"],
    ["pg/a.ts", `import "../raft/mod.ts";`, "pg may not import raft"],
    ["pg/a.ts", `export * from "../raft/mod.ts";`, "pg may not import raft"],
    ["pg/a.ts", `type A = import("../raft/mod.ts").A;`, "pg may not import raft"],
    ["pg/a.ts", `import("../tests/kits/a.ts");`, "pg may not import tests"],
    ["pg/a.ts", `new URL("../cli/a.ts", import.meta.url);`, "pg may not import cli"],
    ["pg/a.ts", `import.meta.resolve("../cli/a.ts");`, "pg may not import cli"],
    ["pg/a_test.ts", `import "../tests/kits/a.ts"; import "../raft/node/a.ts";`],
    ["tests/a.ts", `import "../raft/node/a.ts";`],
    ["cli/a.ts", `import "../pg/agent/mod.ts"; import "../server/ha/a.ts"; import "../deno.json";`],
    ["cli/a.ts", `export { a } from "../base/a.ts";`, "Import base/a.ts through base/mod.ts"],
    ["server/a.ts", `import "../raft/a.ts";`, "Import raft/a.ts through raft/mod.ts"],
    [
      "raft/node/a.ts",
      `import "../a.ts"; import "./b.ts"; import "../core/a.ts";`,
      "Import raft/core/a.ts through raft/core/mod.ts",
    ],
    ["server/a.ts", `import("../pg/agent/a.ts"); import "./page/a.ts";`],
    ["server/ha/a.ts", `import "../platform/a.ts"; import "../kv/a.ts";`, "server/ha may not import server/kv"],
    ["server/web_ui/a.ts", `import "../node.ts";`, "server/web_ui may not import the wiring in server/node.ts"],
    [
      "server/platform/config/a.ts",
      `import "../../kv/a.ts";`,
      "server/platform may not import server/kv",
    ],
    ["server/platform/a.ts", `import "../ha/settings.ts";`, "server/platform may not import server/ha"],
  ],
  "destroy-gate": [
    // A clone that frees disk space by deleting the data directory that it replaces.
    ["pg/instance/clone/rejoin.ts", "await removeIfExists(data.path);", `removeIfExists ${UNGUARDED_DELETION}`],
    ["pg/instance/wal/wal.ts", "Deno.truncate(segment, 0);", `Deno.truncate ${UNGUARDED_DELETION}`],
    ["pg/backup/archive/audit.ts", "store.remove(key);", `store.remove ${UNGUARDED_DELETION}`],
    ["server/ha/a.ts", "node.raft.removeMember(id);", `node.raft.removeMember ${UNGUARDED_DELETION}`],
    ["server/adopt/member/steps.ts", "Deno.remove(dataDir, { recursive: true });", `Deno.remove ${UNGUARDED_DELETION}`],
    ["cli/container/volume.ts", "Deno.remove(dataDir, { recursive: true });", `Deno.remove ${UNGUARDED_DELETION}`],
    ["base/a.ts", "rm(dataDir, { recursive: true });", `rm ${UNGUARDED_DELETION}`],
    ["pg/agent/a.ts", "destroy(what, reason, act); Deno.remove(path);", `Deno.remove ${UNGUARDED_DELETION}`],
    ["pg/agent/a.ts", "destroy(what, reason, () => Deno.remove(path));"],
    ["pg/instance/a.ts", `removeIfExists(data.file("standby.signal")); Deno.remove(draft);`],
  ],
  purity: [
    ["raft/core/a.ts", "Date.now();", "A pure folder may not use Date.now"],
    ["pg/policy/a.ts", "Deno.pid;", "A pure folder may not use Deno"],
    ["pg/policy/a.ts", "let a: Promise<void>;", "A pure folder may not use Promise"],
    ["pg/cluster/a.ts", "async () => {};", "A pure folder may not use async"],
    ["raft/core/a.ts", `import "node:fs";`, "A pure folder may not use node:fs"],
    ["raft/core/a.ts", `import "../../base/mod.ts"; "Date.now"; // await`],
    ["raft/core/a_test.ts", "Date.now();"],
  ],
  "privileged-calls": [
    ["pg/a.ts", "Deno.chown(a, 1, 1);", `${ONLY_PRIVILEGED_FILES} chown`],
    ["pg/a.ts", "Deno.chown(a, null, 1);"],
    ["server/platform/os/a.ts", "libc.setresuid(1);", `${ONLY_PRIVILEGED_FILES} setresuid`],
    ["pg/a.ts", "run({ uid: a?.b.uid });", `${ONLY_PRIVILEGED_FILES} a child's uid`],
    ["server/platform/os/user.ts", "Deno.chown(a, 1, 1);"],
  ],
  "files-as-root": [
    ["cli/a.ts", "Deno.open(a);", "Code that root runs may not use Deno.open"],
    ["cli/local/serve.ts", "Deno.removeSignalListener(a);"],
    ["server/members/local/host_checks.ts", "new Deno.Command(a);", "Code that root runs may not use Deno.Command"],
    ["server/platform/config/a.ts", "writeFileDurably(a);", "Code that root runs may not use writeFileDurably"],
    [
      "cli/local/daemon.ts",
      "function holdRamdPidFile() { Deno.open(a); } Deno.rename(a);",
      "Code that root runs may not use Deno.rename",
    ],
    ["server/ha/a.ts", "Deno.open(a);"],
  ],
  "sql-schemas": [
    ["pg/a.ts", `run("select now()");`, "SQL names no schema for now"],
    [
      "server/a.ts",
      "`select ${a}::text from pg_class`;",
      "SQL names no schema for text",
      "SQL names no schema for pg_class",
    ],
    ["pg/a.ts", `"select pg_catalog.now(), 'a()'";`],
    ["pg/sql/a.ts", `"select now()";`],
  ],
  "owned-work": [
    ...[
      "await a().catch(() => {});",
      "const b = await a().catch(() => undefined);",
      "const b = await a().catch((_error) => void 0);",
      "const b = await a().catch(function () { /* It does not matter. */ return; });",
      "const b = await a().catch(() => Promise.resolve());",
      "await a().catch(() => null);",
      "await a()?.catch((error) => error).finally(b);",
      "await a().catch(messageOf);",
      "await a().then(b, () => {});",
      "await a().catch(ignore); function ignore() {}",
      "const ignore = () => {}; await a().catch(ignore);",
      "scope.spawn(() => a().catch(() => false));",
      "await Promise.allSettled([a()]);",
      "await endOf(a());",
      "try { await a(); } catch { /* It does not matter. */ }",
    ].map((text) => ["pg/a.ts", text, HIDES_ERRORS] as const),
    ...[
      "void store.append(batch);",
      "store.append(batch).catch(warn);",
      "store.append(batch).then(b).finally(c);",
      "after(1, () => void store.append(batch).catch(warn));",
      "[class { #a() { after(1, () => void this.#a()); } }];",
    ].map((text) => ["raft/a.ts", text, NOT_AWAITED] as const),
    ["server/a.ts", "store.append(batch).catch(() => {});", NOT_AWAITED, HIDES_ERRORS],
    ["pg/a.ts", "const size = await a().catch(() => null); await a().catch(warn); await endOf(work);"],
    ["pg/a.ts", "scope.spawn(() => a().catch(warn)); ended.then(b); a(() => void list.push(b));"],
    ["pg/a_test.ts", "a().catch(() => {});"],
  ],
  "whole-placeholders": [
    ["pg/a.ts", "`Node ${a} has ${\n  b(c)\n} left`;", BROKEN_PLACEHOLDER],
    ["pg/a.ts", "`Nöde … ${\n  (a ?? b).c\n} of ${d}`;", BROKEN_PLACEHOLDER],
    ["pg/a.ts", "`${\n  `${a}`\n}`;", BROKEN_PLACEHOLDER],
    ["pg/a.ts", "`select ${a}\n  from ${b(c)}` +\n  `${d}`;"],
    ["pg/a_test.ts", "`${\n  a\n}`;"],
  ],
  "plain-branches": [
    ["pg/a.ts", "[...a ? [b] : []];", "Conditional spread: use an if statement"],
    ["pg/a.ts", "f({ ...(a && { b }) });", "Conditional spread: use an if statement"],
    ["pg/a.ts", "a ? b : c ? d : e;", "Nested ternary: use early returns"],
    ["pg/a.ts", "[...a ?? [], b ? c : d];"],
  ],
  lengths: [
    ["pg/a.ts", calls(1000), "1001 lines, more than 1000"],
    ["pg/a.ts", `const A = [\n${calls(1000)}];`],
    ["pg/a.ts", `const A = {\n${"a: 1,\n".repeat(1000)}};`],
    ["pg/a.ts", `// Ünïcödé …\nfunction f() {\n${calls(117)}\n}`],
    ["pg/a.ts", `// Ünïcödé …\nfunction f() {\n${calls(118)}\n}`, "121 lines, more than 120"],
    ["pg/a.ts", `[class { #f() {\n${calls(118)}\n} }];`, "121 lines, more than 120"],
    ["pg/a.ts", `function f() {\nswitch (a) { default:\n${calls(118)}\n}\n}`],
    ["pg/a_test.ts", calls(1000)],
  ],
};

for (const [rule, cases] of Object.entries(CASES)) {
  Deno.test(`the lint rule house/${rule} finds its violations, and nothing else`, () => {
    for (const [path, text, ...expected] of cases) {
      const diagnostics = Deno.lint.runPlugin(plugin, join(REPOSITORY_ROOT, path), text);
      assertEquals(
        diagnostics.map(({ id, message }) => `${id}: ${message}`),
        expected.map((message) => `house/${rule}: ${message}`),
        `${path}: ${text.slice(0, 80)}`,
      );
    }
  });
}
