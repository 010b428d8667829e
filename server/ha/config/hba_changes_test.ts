import { assertEquals, assertThrows } from "@std/assert";
import { changeHbaRules } from "./hba_changes.ts";

const CURRENT = ["a", "b"].map((name) => ({ name, rule: `host ${name}` }));

function edit(rules: Record<string, string | null>, order: string[] = []): string {
  return changeHbaRules(CURRENT, { kind: "edit", rules, order }).map(({ name, rule }) => `${name}=${rule}`).join();
}

Deno.test("changeHbaRules() keeps a changed rule in its place, and puts a new one last unless told otherwise", () => {
  assertEquals(edit({ a: "host x" }), "a=host x,b=host b");
  assertEquals(edit({ a: null, c: "host c" }), "b=host b,c=host c");
  assertEquals(edit({ c: "host c" }, ["c"]), "c=host c,a=host a,b=host b");
});

Deno.test("changeHbaRules() refuses unknown names and all that is not exactly one rule", () => {
  assertThrows(() => edit({ c: null }), Error, "does not exist");
  assertThrows(() => edit({}, ["c"]), Error, "does not exist");
  assertThrows(() => edit({ "c\\": "host c" }), Error, "another name");
  assertThrows(() => edit({ c: "include other.conf" }), Error, "begins with");
  for (const c of ["host c\nhost d", "host c \\", "host c\0"]) {
    assertThrows(() => edit({ c }), Error, "one line");
  }
});
