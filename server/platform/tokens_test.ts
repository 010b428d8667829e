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

function tokenOf(name: string, overrides: Partial<NamedToken> = {}): NamedToken {
  return {
    name,
    right: "read",
    prefix: "",
    hash: `hash of ${name}`,
    createdAtMs: 100,
    expiresAtMs: null,
    ...overrides,
  };
}

function create(name: string, overrides?: Partial<NamedToken>): TokenCommand {
  return { type: "create", token: tokenOf(name, overrides) };
}

function applyAll(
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
  ["accepts two different names", [create("a"), create("b")], ["done", "done"], ["a", "b"]],
  ["rejects a name that is taken", [create("a"), create("a", { hash: "other" })], ["done", "refused"], ["a"]],
  [
    "rejects the name of an expired token",
    [create("a", { expiresAtMs: 101 }), create("a", { hash: "other", createdAtMs: 500 })],
    ["done", "refused"],
    ["a"],
  ],
  [
    "accepts the name of a revoked token",
    [create("a"), { type: "revoke", name: "a" }, create("a")],
    ["done", "done", "done"],
    ["a"],
  ],
  ["reports the revocation of an unknown name", [create("a"), { type: "revoke", name: "b" }], ["done", "unknown"], [
    "a",
  ]],
];

for (const [what, commands, kinds, names] of CASES) {
  Deno.test(`the token table ${what}`, () => {
    const { table, results } = applyAll(commands);

    assertEquals(results.map(({ kind }) => kind), kinds);
    assertEquals([...table.values()].map(({ name }) => name), names);
  });
}

Deno.test("a full token table rejects a new token, unless it can evict an expired one", async (t) => {
  const commands = Array.from({ length: MAX_TOKENS }, (_, n) => create(`t${n}`, n === 7 ? { expiresAtMs: 1000 } : {}));
  const { table: full } = applyAll(commands);

  const beforeExpiry = applyAll([create("new", { createdAtMs: 999 })], full);
  const [refused] = beforeExpiry.results;
  assertEquals(beforeExpiry.table, full);
  assert(refused?.kind === "refused");
  await assertWording(t, refused.why);

  const atExpiry = applyAll([create("new", { createdAtMs: 1000 })], full);
  assertEquals(atExpiry.table.size, MAX_TOKENS);
  assertEquals(atExpiry.table.has("hash of t7"), false);
  assertEquals(atExpiry.table.has("hash of new"), true);
});

Deno.test("findToken() finds tokens by their hashes, until they expire", () => {
  const { table } = applyAll([create("a", { expiresAtMs: 200 }), create("b")]);

  assertEquals(findToken(table, "hash of a", 199)?.name, "a");
  assertEquals(findToken(table, "hash of a", 200), null);
  assertEquals(findToken(table, "hash of b", 1e15)?.name, "b");
  assertEquals(findToken(table, "b", 0), null);
});

Deno.test("isTokenName() accepts plain names, except the reserved token_file", () => {
  for (const name of ["a", "ci", "Ann.B-2", "9", "x".repeat(63)]) {
    assertEquals(isTokenName(name), true, name);
  }

  const wrong = ["", "-a", "token_file", "a b", "a\n", "ä", "x".repeat(64)];
  for (const name of wrong) assertEquals(isTokenName(name), false, name);
});
