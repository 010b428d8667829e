import { assert, assertEquals } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { NodeMachine } from "./state/machine.ts";
import {
  findToken,
  isTokenName,
  MAX_TOKENS,
  type NamedToken,
  NO_TOKENS,
  type TokenCommand,
  type TokenResult,
  TOKENS,
  type TokenTable,
} from "./tokens.ts";

const assertWording = wordingOf(import.meta.url);

function tokenOf(name: string, own: Partial<NamedToken> = {}): NamedToken {
  return { name, right: "read", prefix: "", hash: `hash of ${name}`, createdAtMs: 100, expiresAtMs: null, ...own };
}

function create(name: string, own?: Partial<NamedToken>): TokenCommand {
  return { type: "create", token: tokenOf(name, own) };
}

function run(
  commands: readonly TokenCommand[],
  table: TokenTable = NO_TOKENS,
): { readonly table: TokenTable; readonly results: readonly TokenResult[] } {
  const results: TokenResult[] = [];
  for (const command of commands) {
    const applied = TOKENS.apply(table, command, { index: 1, term: 1, machine: new NodeMachine([]) });
    table = applied.state;
    results.push(applied.result);
  }
  return { table, results };
}

const CASES: readonly (readonly [
  what: string,
  commands: readonly TokenCommand[],
  kinds: readonly TokenResult["kind"][],
  names: readonly string[],
])[] = [
  ["two names", [create("a"), create("b")], ["done", "done"], ["a", "b"]],
  ["a name that is taken", [create("a"), create("a", { hash: "other" })], ["done", "refused"], ["a"]],
  [
    "a name that an expired token has",
    [create("a", { expiresAtMs: 101 }), create("a", { hash: "other", createdAtMs: 500 })],
    ["done", "refused"],
    ["a"],
  ],
  [
    "a name that is free again",
    [create("a"), { type: "revoke", name: "a" }, create("a")],
    ["done", "done", "done"],
    ["a"],
  ],
  ["a revocation of nothing", [create("a"), { type: "revoke", name: "b" }], ["done", "unknown"], ["a"]],
];

for (const [what, commands, kinds, names] of CASES) {
  Deno.test(`applyTokens(): ${what}`, () => {
    const { table, results } = run(commands);
    assertEquals(results.map(({ kind }) => kind), kinds);
    assertEquals([...table.values()].map(({ name }) => name), names);
  });
}

Deno.test("applyTokens() bounds the number of tokens, and evicts an expired one", async (t) => {
  const full =
    run(Array.from({ length: MAX_TOKENS }, (_, n) => create(`t${n}`, n === 7 ? { expiresAtMs: 1000 } : {}))).table;
  const early = run([create("new", { createdAtMs: 999 })], full);
  const [refused] = early.results;
  assertEquals(early.table, full);
  assert(refused?.kind === "refused");
  await assertWording(t, refused.why);
  const late = run([create("new", { createdAtMs: 1000 })], full);
  assertEquals(late.table.size, MAX_TOKENS);
  assertEquals(late.table.has("hash of t7"), false);
  assertEquals(late.table.has("hash of new"), true);
});

Deno.test("findToken() finds tokens by their hashes, until they expire", () => {
  const { table } = run([create("a", { expiresAtMs: 200 }), create("b")]);
  assertEquals(findToken(table, "hash of a", 199)?.name, "a");
  assertEquals(findToken(table, "hash of a", 200), null);
  assertEquals(findToken(table, "hash of b", 1e15)?.name, "b");
  assertEquals(findToken(table, "b", 0), null);
});

Deno.test("isTokenName() takes plain names that no file's token has", () => {
  for (const name of ["a", "ci", "Ann.B-2", "9", "x".repeat(63)]) {
    assertEquals(isTokenName(name), true, name);
  }
  const wrong = ["", "-a", "token_file", "a b", "a\n", "ä", "x".repeat(64)];
  for (const name of wrong) assertEquals(isTokenName(name), false, name);
});
