// Tests the HTTP API of the replicated log, to which applications append entries. Indexes count from 1.
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assertEquals, assertMatch } from "@std/assert";
import { type ApiTestNode, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { HTTP_API } from "../../tests/wording/patterns/http_api.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Text, bytes that are not UTF-8, and an empty entry. */
const TEXT_ENTRY = { index: 1, data: "büß" };
const BINARY_ENTRY = { index: 2, data_base64: btoa("\xff\0") };
const EMPTY_ENTRY = { index: 3, data: "" };
const ENTRIES = [TEXT_ENTRY, BINARY_ENTRY, EMPTY_ENTRY];
const BOUNDS = { first_index: 1, last_index: 3 };

/** Runs a test with a node whose log has `ENTRIES`. */
function withEntries(run: (node: ApiTestNode) => Promise<void>): Promise<void> {
  return withNode(async (node) => {
    for (const { index: _index, ...content } of ENTRIES) await node.ask("POST", "/v1/log", content);
    await run(node);
  });
}

Deno.test("appended entries get consecutive indexes", () =>
  withNode(async ({ ask }) => {
    for (const { index, ...content } of ENTRIES) {
      const { status, body } = await ask("POST", "/v1/log", content);

      assertEquals(status, 201);
      assertEquals(body, { index });
    }
  }));

// A stale read is answered from the node's own copy, without asking the leader.
for (const [kind, query] of Object.entries({ "a read": "", "a stale read": "?stale=true" })) {
  Deno.test(`${kind} returns an entry as it was appended`, () =>
    withEntries(async ({ ask }) => {
      for (const entry of ENTRIES) {
        const { status, body } = await ask("GET", `/v1/log/${entry.index}${query}`);

        assertEquals(status, 200);
        assertEquals(body, entry);
      }
    }));
}

Deno.test("a read of a missing entry fails with the bounds of the log", (t) =>
  withEntries(async ({ ask }) => {
    const { status, body } = await ask("GET", "/v1/log/4");

    assertEquals(status, 404);
    assertEquals(body.first_index, 1);
    assertEquals(body.last_index, 3);
    assertMatch(String(body.detail), /^Entry 4 does not exist yet/);
    await assertWording(t, body.detail);
  }));

Deno.test("a range has all entries by default", () =>
  withEntries(async ({ ask }) => {
    const { body } = await ask("GET", "/v1/log");

    assertEquals(body, { entries: ENTRIES, ...BOUNDS });
  }));

Deno.test("a range is restricted by from and limit", () =>
  withEntries(async ({ ask }) => {
    const { body } = await ask("GET", "/v1/log?from=2&limit=1");

    assertEquals(body, { entries: [BINARY_ENTRY], ...BOUNDS });
  }));

Deno.test("a range after the last entry is empty", () =>
  withEntries(async ({ ask }) => {
    const { body } = await ask("GET", "/v1/log?from=4&stale=true");

    assertEquals(body, { entries: [], ...BOUNDS });
  }));

const IDEMPOTENT = { "idempotency-key": "once" };

Deno.test("an append that is repeated with its Idempotency-Key is applied once", () =>
  withNode(async ({ ask }) => {
    for (let attempt = 0; attempt < 3; attempt++) {
      const { status, body } = await ask("POST", "/v1/log", { data: "a" }, IDEMPOTENT);

      assertEquals(status, 201);
      assertEquals(body, { index: 1 });
    }
    assertEquals((await ask("GET", "/v1/log")).body.last_index, 1);
  }));

Deno.test("an append that reuses an Idempotency-Key for other data is refused", () =>
  withNode(async ({ ask }) => {
    await ask("POST", "/v1/log", { data: "a" }, IDEMPOTENT);

    const { status, body } = await ask("POST", "/v1/log", { data: "b" }, IDEMPOTENT);

    assertEquals(status, 422);
    assertEquals(body.code, "key_reused");
    assertEquals((await ask("GET", "/v1/log")).body.last_index, 1);
  }));

Deno.test("a wait returns when its entry is appended", () =>
  withNode(async ({ ask }) => {
    const waiting = ask("GET", "/v1/log/wait?index=1");

    await ask("POST", "/v1/log", { data: "a" });

    const { status, body } = await waiting;
    assertEquals(status, 200);
    assertEquals(body, { index: 1, last_index: 1 });
  }));

Deno.test("a wait for an existing entry returns at once", () =>
  withEntries(async ({ ask }) => {
    const { status } = await ask("GET", "/v1/log/wait?index=3&timeout_ms=0");

    assertEquals(status, 200);
  }));

Deno.test("a wait times out if its entry does not arrive", () =>
  withEntries(async ({ ask }) => {
    const { status, body } = await ask("GET", "/v1/log/wait?index=4&timeout_ms=1");

    assertEquals(status, 504);
    assertEquals(body.code, "outcome_unknown");
    assertEquals(body.last_index, 3);
  }));

/** Asserts that a response is the error for a malformed request, and that its text matches. */
function assertBadRequest({ status, body }: Awaited<ReturnType<ApiTestNode["ask"]>>, detail: RegExp): void {
  assertEquals(status, 400);
  assertEquals(body.code, "bad_request");
  assertMatch(String(body.detail), detail);
}

Deno.test("an append needs exactly one of data and data_base64", () =>
  withNode(async ({ ask }) => {
    assertBadRequest(await ask("POST", "/v1/log", {}), /^data: either data or data_base64/);
    assertBadRequest(await ask("POST", "/v1/log", { data: "", data_base64: "" }), HTTP_API.mutuallyExclusive);
  }));

Deno.test("an append is refused with a mistyped or unknown field", () =>
  withNode(async ({ ask }) => {
    assertBadRequest(await ask("POST", "/v1/log", { data: 1 }), /^data: /);
    assertBadRequest(await ask("POST", "/v1/log", { data: "", more: 1 }), /more/);
  }));

Deno.test("an index must be a positive safe integer", () =>
  withNode(async ({ ask }) => {
    assertBadRequest(await ask("GET", "/v1/log/0"), /^index: /);
    assertBadRequest(await ask("GET", "/v1/log/x"), /^index: /);
    assertBadRequest(await ask("GET", "/v1/log/99999999999999999"), /^index: /);
    assertBadRequest(await ask("GET", "/v1/log?from=0"), /^from: /);
    assertBadRequest(await ask("GET", "/v1/log/wait"), /^index: /);
  }));

Deno.test("the limit of a range must be from 1 to 1000", () =>
  withNode(async ({ ask }) => {
    assertBadRequest(await ask("GET", "/v1/log?limit=0"), /^limit: /);
    assertBadRequest(await ask("GET", "/v1/log?limit=1001"), /^limit: /);
  }));

Deno.test("the timeout of a wait must be at most a minute", () =>
  withNode(async ({ ask }) => {
    assertBadRequest(await ask("GET", "/v1/log/wait?index=1&timeout_ms=60001"), /^timeout_ms: /);
  }));
