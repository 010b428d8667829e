// Tests the replicated table of API tokens, which is keyed by the hashes of their secrets. It has no clock: the time of
// a command is the `createdAtMs` of its token.
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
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

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The command to create a token. By default, its hash is "hash of NAME", and it never expires. */
function create(name: string, overrides: Partial<NamedToken> = {}): TokenCommand {
  const defaults = { right: "read", prefix: "", hash: `hash of ${name}`, createdAtMs: 100, expiresAtMs: null } as const;
  return { type: "create", token: { name, ...defaults, ...overrides } };
}

function apply(table: TokenTable, command: TokenCommand): { readonly state: TokenTable; readonly result: TokenResult } {
  return TOKENS.apply(table, command, { index: 1, term: 1, machine: new NodeMachine([]) });
}

/** Builds a table from commands that must all succeed. */
function tableAfter(...commands: TokenCommand[]): TokenTable {
  let table = NO_TOKENS;
  for (const command of commands) {
    const { state, result } = apply(table, command);
    assertEquals(result.kind, "done");
    table = state;
  }
  return table;
}

function namesIn(table: TokenTable): string[] {
  return [...table.values()].map(({ name }) => name);
}

Deno.test("the token table accepts a new name", () => {
  const { state, result } = apply(tableAfter(create("a")), create("b"));

  assertEquals(result.kind, "done");
  assertEquals(namesIn(state), ["a", "b"]);
});

Deno.test("the token table rejects a name that is taken", () => {
  const { state, result } = apply(tableAfter(create("a")), create("a", { hash: "other" }));

  assertEquals(result.kind, "refused");
  assertEquals(namesIn(state), ["a"]);
});

Deno.test("the token table rejects the name of an expired token", () => {
  const table = tableAfter(create("a", { createdAtMs: 100, expiresAtMs: 101 }));

  const { state, result } = apply(table, create("a", { hash: "other", createdAtMs: 500 }));

  assertEquals(result.kind, "refused");
  assertEquals(namesIn(state), ["a"]);
});

Deno.test("the token table accepts the name of a revoked token", () => {
  const table = tableAfter(create("a"), { type: "revoke", name: "a" });

  const { state, result } = apply(table, create("a"));

  assertEquals(result.kind, "done");
  assertEquals(namesIn(state), ["a"]);
});

Deno.test("the token table reports the revocation of an unknown name", () => {
  const { state, result } = apply(tableAfter(create("a")), { type: "revoke", name: "b" });

  assertEquals(result.kind, "unknown");
  assertEquals(namesIn(state), ["a"]);
});

const EXPIRY_MS = 1000;

/** A full table of the tokens t0, t1 and so on. Only the one named `expiring` expires, at {@linkcode EXPIRY_MS}. */
function createFullTable({ expiring }: { expiring: string }): TokenTable {
  const names = Array.from({ length: MAX_TOKENS }, (_, n) => `t${n}`);
  return tableAfter(...names.map((name) => create(name, { expiresAtMs: name === expiring ? EXPIRY_MS : null })));
}

Deno.test("a full token table rejects a new token while none has expired", async (t) => {
  const full = createFullTable({ expiring: "t7" });

  const { state, result } = apply(full, create("new", { createdAtMs: EXPIRY_MS - 1 }));

  assertEquals(state, full);
  assert(result.kind === "refused");
  assertStringIncludes(result.why, `The limit of ${MAX_TOKENS} tokens has been reached`);
  await assertWording(t, result.why);
});

Deno.test("a full token table evicts an expired token for a new one", () => {
  const full = createFullTable({ expiring: "t7" });

  const { state } = apply(full, create("new", { createdAtMs: EXPIRY_MS }));

  assertEquals(state.size, MAX_TOKENS);
  assertEquals(state.has("hash of t7"), false);
  assertEquals(state.has("hash of new"), true);
});

Deno.test("findToken() finds a token until it expires", () => {
  const table = tableAfter(create("a", { expiresAtMs: EXPIRY_MS }));

  assertEquals(findToken(table, "hash of a", EXPIRY_MS - 1)?.name, "a");
  assertEquals(findToken(table, "hash of a", EXPIRY_MS), null);
});

Deno.test("findToken() always finds a token that has no expiry", () => {
  const table = tableAfter(create("a"), create("b"));
  const farFutureMs = 1e15;

  assertEquals(findToken(table, "hash of b", farFutureMs)?.name, "b");
});

Deno.test("findToken() does not take a name for a hash", () => {
  const nowMs = 0;

  assertEquals(findToken(tableAfter(create("b")), "b", nowMs), null);
});

Deno.test("isTokenName() accepts plain names of up to 63 characters", () => {
  for (const name of ["a", "ci", "Ann.B-2", "9", "x".repeat(63)]) assertEquals(isTokenName(name), true, name);
});

Deno.test("isTokenName() rejects malformed names", () => {
  for (const name of ["", "-a", "a b", "a\n", "ä", "x".repeat(64)]) assertEquals(isTokenName(name), false, name);
});

Deno.test("isTokenName() rejects the reserved name token_file", () => {
  assertEquals(isTokenName("token_file"), false);
});
