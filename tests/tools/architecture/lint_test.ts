/**
 * Tests the project's own lint rules, by running the plugin on snippets under made-up paths. Most rules apply only to
 * shipped code, and not to tests.
 *
 * `assertReports(path, code, ...messages)` expects exactly those messages for a file, and `assertAccepts(path, code)`
 * expects none.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import plugin from "./lint.ts";

/** Returns a function that asserts that a snippet causes exactly these messages, all from one rule. */
function reportsOf(rule: string): (path: string, text: string, ...messages: string[]) => void {
  return (path, text, ...messages) => {
    assertEquals(lint(path, text), messages.map((message) => `house/${rule}: ${message}`));
  };
}

function lint(path: string, text: string): string[] {
  const diagnostics = Deno.lint.runPlugin(plugin, join(REPOSITORY_ROOT, path), text);
  return diagnostics.map(({ id, message }) => `${id}: ${message}`);
}

function assertAccepts(path: string, text: string): void {
  assertEquals(lint(path, text), []);
}

// ARROWS lists the top-level folders, and what each may import. SERVER_FOLDERS lists the folders of server/ in an order
// in which each imports only those before it: platform comes before ha, and ha before kv.
Deno.test("house/layout", async (t) => {
  const assertReports = reportsOf("layout");

  await t.step("rejects a file in an unlisted folder", () => {
    assertReports("lib/a.ts", "", "lib is not listed in ARROWS");
    assertReports("server/misc/a.ts", "", "server/misc is not listed in SERVER_FOLDERS");
  });

  await t.step("rejects a test kit among shipped code", () => {
    assertReports("pg/a_kit.ts", "", "A test kit belongs in tests/kits/");
  });

  await t.step("rejects every form of reference to a forbidden folder", () => {
    assertReports("pg/a.ts", `import "../raft/mod.ts";`, "pg may not import raft");
    assertReports("pg/a.ts", `export * from "../raft/mod.ts";`, "pg may not import raft");
    assertReports("pg/a.ts", `type A = import("../raft/mod.ts").A;`, "pg may not import raft");
    assertReports("pg/a.ts", `import("../tests/kits/a.ts");`, "pg may not import tests");
    assertReports("pg/a.ts", `new URL("../cli/a.ts", import.meta.url);`, "pg may not import cli");
    assertReports("pg/a.ts", `import.meta.resolve("../cli/a.ts");`, "pg may not import cli");
  });

  await t.step("lets a test import any file", () => {
    assertAccepts("pg/a_test.ts", `import "../tests/kits/a.ts"; import "../raft/node/a.ts";`);
    assertAccepts("tests/a.ts", `import "../raft/node/a.ts";`);
  });

  await t.step("accepts imports from an allowed mod.ts, from server/ and from deno.json", () => {
    assertAccepts("cli/a.ts", `import "../pg/agent/mod.ts"; import "../server/ha/a.ts"; import "../deno.json";`);
  });

  await t.step("rejects an import that bypasses another folder's mod.ts", () => {
    assertReports("cli/a.ts", `export { a } from "../base/a.ts";`, "Import base/a.ts through base/mod.ts");
    assertReports("server/a.ts", `import "../raft/a.ts";`, "Import raft/a.ts through raft/mod.ts");
    assertReports("raft/node/a.ts", `import "../core/a.ts";`, "Import raft/core/a.ts through raft/core/mod.ts");
  });

  await t.step("needs no mod.ts for the file's own folder, its parent, or a dynamic import", () => {
    assertAccepts("raft/node/a.ts", `import "../a.ts"; import "./b.ts";`);
    assertAccepts("server/a.ts", `import("../pg/agent/a.ts"); import "./page/a.ts";`);
  });

  await t.step("lets a folder of server/ import an earlier one", () => {
    assertAccepts("server/ha/a.ts", `import "../platform/a.ts";`);
  });

  await t.step("rejects an import of a later folder of server/", () => {
    assertReports("server/ha/a.ts", `import "../kv/a.ts";`, "server/ha may not import server/kv");
    assertReports("server/platform/config/a.ts", `import "../../kv/a.ts";`, "server/platform may not import server/kv");
    assertReports("server/platform/a.ts", `import "../ha/settings.ts";`, "server/platform may not import server/ha");
  });

  await t.step("rejects a subfolder's import of a file directly in server/", () => {
    const message = "server/web_ui may not import the wiring in server/node.ts";

    assertReports("server/web_ui/a.ts", `import "../node.ts";`, message);
  });
});

// destroy() demands a reason why the data is expendable, and then runs its callback.
Deno.test("house/destroy-gate", async (t) => {
  const assertReportsCall = (path: string, text: string, callee: string): void => {
    const message = `${callee} may destroy the only good copy: call it in destroy(), or use destroyPath()`;
    reportsOf("destroy-gate")(path, text, message);
  };

  await t.step("rejects the removal of a data directory in any shipped folder", () => {
    assertReportsCall("pg/instance/clone/rejoin.ts", "await removeIfExists(data.path);", "removeIfExists");
    assertReportsCall("server/adopt/member/steps.ts", "Deno.remove(dataDir, { recursive: true });", "Deno.remove");
    assertReportsCall("cli/container/volume.ts", "Deno.remove(dataDir, { recursive: true });", "Deno.remove");
    assertReportsCall("base/a.ts", "rm(dataDir, { recursive: true });", "rm");
  });

  await t.step("rejects truncating WAL, deleting from a backup, and removing a Raft member", () => {
    assertReportsCall("pg/instance/wal/wal.ts", "Deno.truncate(segment, 0);", "Deno.truncate");
    assertReportsCall("pg/backup/archive/audit.ts", "store.remove(key);", "store.remove");
    assertReportsCall("server/ha/a.ts", "node.raft.removeMember(id);", "node.raft.removeMember");
  });

  await t.step("rejects a removal that only follows destroy()", () => {
    assertReportsCall("pg/agent/a.ts", "destroy(what, reason, act); Deno.remove(path);", "Deno.remove");
  });

  await t.step("accepts a removal inside destroy()", () => {
    assertAccepts("pg/agent/a.ts", "destroy(what, reason, () => Deno.remove(path));");
  });

  await t.step("accepts the removal of a signal file or a draft", () => {
    assertAccepts("pg/instance/a.ts", `removeIfExists(data.file("standby.signal")); Deno.remove(draft);`);
  });
});

// The simulators need raft/core, pg/policy and pg/cluster to be deterministic.
Deno.test("house/purity", async (t) => {
  const assertReports = reportsOf("purity");

  await t.step("rejects clocks, I/O and promises in a pure folder", () => {
    assertReports("raft/core/a.ts", "Date.now();", "A pure folder may not use Date.now");
    assertReports("pg/policy/a.ts", "Deno.pid;", "A pure folder may not use Deno");
    assertReports("pg/policy/a.ts", "let a: Promise<void>;", "A pure folder may not use Promise");
    assertReports("pg/cluster/a.ts", "async () => {};", "A pure folder may not use async");
    assertReports("raft/core/a.ts", `import "node:fs";`, "A pure folder may not use node:fs");
  });

  await t.step("ignores imports of base, strings and comments", () => {
    assertAccepts("raft/core/a.ts", `import "../../base/mod.ts"; "Date.now"; // await`);
  });

  await t.step("ignores tests", () => {
    assertAccepts("raft/core/a_test.ts", "Date.now();");
  });
});

Deno.test("house/privileged-calls", async (t) => {
  const assertReports = reportsOf("privileged-calls");
  const onlyTwoFiles = "Only server/platform/os/user.ts and server/platform/os/root_files.ts may use";

  await t.step("rejects changing a file's owner or a process's user", () => {
    assertReports("pg/a.ts", "Deno.chown(a, 1, 1);", `${onlyTwoFiles} chown`);
    assertReports("server/platform/os/a.ts", "libc.setresuid(1);", `${onlyTwoFiles} setresuid`);
    assertReports("pg/a.ts", "run({ uid: a?.b.uid });", `${onlyTwoFiles} a child's uid`);
  });

  await t.step("accepts changing only a file's group", () => {
    assertAccepts("pg/a.ts", "Deno.chown(a, null, 1);");
  });

  await t.step("accepts the call in a privileged file", () => {
    assertAccepts("server/platform/os/user.ts", "Deno.chown(a, 1, 1);");
  });
});

// Root must not follow a symbolic link that the database's user has planted.
Deno.test("house/files-as-root", async (t) => {
  const assertReports = reportsOf("files-as-root");
  const rootMayNotUse = "Code that root runs may not use";

  await t.step("rejects files and programs in code that root runs", () => {
    assertReports("cli/a.ts", "Deno.open(a);", `${rootMayNotUse} Deno.open`);
    assertReports("server/members/local/host_checks.ts", "new Deno.Command(a);", `${rootMayNotUse} Deno.Command`);
    assertReports("server/platform/config/a.ts", "writeFileDurably(a);", `${rootMayNotUse} writeFileDurably`);
  });

  await t.step("does not mistake Deno.removeSignalListener for Deno.remove", () => {
    assertAccepts("cli/local/serve.ts", "Deno.removeSignalListener(a);");
  });

  await t.step("exempts a listed function, but not the code after it", () => {
    const listedFunction = "function holdRamdPidFile() { Deno.open(a); }";

    assertReports("cli/local/daemon.ts", `${listedFunction} Deno.rename(a);`, `${rootMayNotUse} Deno.rename`);
  });

  await t.step("ignores code that root does not run", () => {
    assertAccepts("server/ha/a.ts", "Deno.open(a);");
  });
});

Deno.test("house/sql-schemas", async (t) => {
  const assertReports = reportsOf("sql-schemas");
  const noSchema = "SQL names no schema for";

  await t.step("rejects a function, type or table without a schema", () => {
    assertReports("pg/a.ts", `run("select now()");`, `${noSchema} now`);
    assertReports("server/a.ts", "`select ${a}::text from pg_class`;", `${noSchema} text`, `${noSchema} pg_class`);
  });

  await t.step("accepts a qualified name, and ignores SQL strings", () => {
    assertAccepts("pg/a.ts", `"select pg_catalog.now(), 'a()'";`);
  });

  await t.step("ignores pg/sql, whose functions set their own search_path", () => {
    assertAccepts("pg/sql/a.ts", `"select now()";`);
  });
});

// Every promise needs an owner that sees its error: a caller that awaits it, or a Scope, which owns background tasks.
// endOf() waits for a promise and ignores its error, and messageOf() returns an error's message.
Deno.test("house/owned-work", async (t) => {
  const assertReports = reportsOf("owned-work");
  const hidesErrors = "This hides every error: handle the expected one, or log it";
  const notAwaited = "Nobody waits for this: await it, or spawn it in a Scope";

  await t.step("rejects a handler that does nothing", () => {
    assertReports("pg/a.ts", "await a().catch(() => {});", hidesErrors);
    assertReports("pg/a.ts", "const b = await a().catch(() => undefined);", hidesErrors);
    assertReports("pg/a.ts", "const b = await a().catch((_error) => void 0);", hidesErrors);
    assertReports(
      "pg/a.ts",
      "const b = await a().catch(function () { /* It does not matter. */ return; });",
      hidesErrors,
    );
    assertReports("pg/a.ts", "const b = await a().catch(() => Promise.resolve());", hidesErrors);
    assertReports("pg/a.ts", "await a().then(b, () => {});", hidesErrors);
    assertReports("pg/a.ts", "await a().catch(ignore); function ignore() {}", hidesErrors);
    assertReports("pg/a.ts", "const ignore = () => {}; await a().catch(ignore);", hidesErrors);
    assertReports("pg/a.ts", "try { await a(); } catch { /* It does not matter. */ }", hidesErrors);
  });

  await t.step("rejects turning an error into a value that nobody reads", () => {
    assertReports("pg/a.ts", "await a().catch(() => null);", hidesErrors);
    assertReports("pg/a.ts", "await a()?.catch((error) => error).finally(b);", hidesErrors);
    assertReports("pg/a.ts", "await a().catch(messageOf);", hidesErrors);
    assertReports("pg/a.ts", "scope.spawn(() => a().catch(() => false));", hidesErrors);
    assertReports("pg/a.ts", "await Promise.allSettled([a()]);", hidesErrors);
    assertReports("pg/a.ts", "await endOf(a());", hidesErrors);
  });

  await t.step("rejects work that nobody awaits", () => {
    assertReports("raft/a.ts", "void store.append(batch);", notAwaited);
    assertReports("raft/a.ts", "store.append(batch).catch(warn);", notAwaited);
    assertReports("raft/a.ts", "store.append(batch).then(b).finally(c);", notAwaited);
    assertReports("raft/a.ts", "after(1, () => void store.append(batch).catch(warn));", notAwaited);
    assertReports("raft/a.ts", "[class { #a() { after(1, () => void this.#a()); } }];", notAwaited);
  });

  await t.step("reports both faults of one statement", () => {
    assertReports("server/a.ts", "store.append(batch).catch(() => {});", notAwaited, hidesErrors);
  });

  await t.step("accepts a fallback that is used, a logged error, and waiting for another owner's work", () => {
    assertAccepts("pg/a.ts", "const size = await a().catch(() => null); await a().catch(warn); await endOf(work);");
  });

  await t.step("accepts work in a Scope, a callback on an existing promise, and a voided push()", () => {
    assertAccepts("pg/a.ts", "scope.spawn(() => a().catch(warn)); ended.then(b); a(() => void list.push(b));");
  });

  await t.step("ignores tests", () => {
    assertAccepts("pg/a_test.ts", "a().catch(() => {});");
  });
});

Deno.test("house/whole-placeholders", async (t) => {
  const assertReports = reportsOf("whole-placeholders");
  const message = "This placeholder is broken across lines: name the value first, or split the sentence";

  await t.step("rejects a line break in a placeholder, also after non-ASCII text or around a nested template", () => {
    assertReports("pg/a.ts", "`Node ${a} has ${\n  b(c)\n} left`;", message);
    assertReports("pg/a.ts", "`Nöde … ${\n  (a ?? b).c\n} of ${d}`;", message);
    assertReports("pg/a.ts", "`${\n  `${a}`\n}`;", message);
  });

  await t.step("accepts a line break between placeholders", () => {
    assertAccepts("pg/a.ts", "`select ${a}\n  from ${b(c)}` +\n  `${d}`;");
  });

  await t.step("ignores tests", () => {
    assertAccepts("pg/a_test.ts", "`${\n  a\n}`;");
  });
});

Deno.test("house/plain-branches", async (t) => {
  const assertReports = reportsOf("plain-branches");

  await t.step("rejects a conditional spread", () => {
    assertReports("pg/a.ts", "[...a ? [b] : []];", "Conditional spread: use an if statement");
    assertReports("pg/a.ts", "f({ ...(a && { b }) });", "Conditional spread: use an if statement");
  });

  await t.step("rejects a nested ternary", () => {
    assertReports("pg/a.ts", "a ? b : c ? d : e;", "Nested ternary: use early returns");
  });

  await t.step("accepts a spread with a default, and a simple ternary", () => {
    assertAccepts("pg/a.ts", "[...a ?? [], b ? c : d];");
  });
});

/** An expression with so many lines. */
function lines(count: number): string {
  return "a(),\n".repeat(count - 1) + "a()";
}

Deno.test("house/lengths", async (t) => {
  const assertReports = reportsOf("lengths");
  // This would shift the count if bytes were confused with characters.
  const nonAsciiComment = "// Ünïcödé …\n";

  await t.step("rejects a file of more than 1000 lines", () => {
    assertReports("pg/a.ts", lines(1001), "1001 lines, more than 1000");
  });

  await t.step("does not count a file's constant tables", () => {
    assertAccepts("pg/a.ts", `const A = [\n${lines(1001)}];`);
    assertAccepts("pg/a.ts", `const A = {\n${"a: 1,\n".repeat(1000)}};`);
  });

  await t.step("accepts a function of 120 lines, including its first and last", () => {
    assertAccepts("pg/a.ts", `${nonAsciiComment}function f() {\n${lines(118)}\n}`);
  });

  await t.step("rejects a function or method of 121 lines", () => {
    assertReports("pg/a.ts", `${nonAsciiComment}function f() {\n${lines(119)}\n}`, "121 lines, more than 120");
    assertReports("pg/a.ts", `[class { #f() {\n${lines(119)}\n} }];`, "121 lines, more than 120");
  });

  await t.step("accepts a longer function that is one switch", () => {
    assertAccepts("pg/a.ts", `function f() {\nswitch (a) { default:\n${lines(119)}\n}\n}`);
  });

  await t.step("accepts a test file of more than 1000 lines", () => {
    assertAccepts("pg/a_test.ts", lines(1001));
  });
});
