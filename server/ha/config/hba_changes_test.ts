import { assertEquals, assertThrows } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import { changeHbaRules } from "./hba_changes.ts";

const assertWording = wordingOf(import.meta.url);

const CURRENT = ["a", "b"].map((name) => ({ name, rule: `host ${name}` }));

function edit(rules: Record<string, string | null>, order: string[] = []): string {
  return changeHbaRules(CURRENT, { kind: "edit", rules, order }).map(({ name, rule }) => `${name}=${rule}`).join();
}

Deno.test("changeHbaRules() keeps a changed rule in its place, and puts a new one last unless told otherwise", () => {
  assertEquals(edit({ a: "host x" }), "a=host x,b=host b");
  assertEquals(edit({ a: null, c: "host c" }), "b=host b,c=host c");
  assertEquals(edit({ c: "host c" }, ["c"]), "c=host c,a=host a,b=host b");
});

Deno.test("changeHbaRules() refuses unknown names and all that is not exactly one rule", async (t) => {
  const refusalOf = (...change: Parameters<typeof edit>): string =>
    assertThrows(() => edit(...change), Problem).message;
  await assertWording(t, {
    "removing an unknown rule": refusalOf({ c: null }),
    "ordering an unknown rule": refusalOf({}, ["c"]),
    "a backslash in the name": refusalOf({ "c\\": "host c" }),
    "an include": refusalOf({ c: "include other.conf" }),
    "two lines": refusalOf({ c: "host c\nhost d" }),
    "a continuation": refusalOf({ c: "host c \\" }),
    "a null byte": refusalOf({ c: "host c\0" }),
  });
});
