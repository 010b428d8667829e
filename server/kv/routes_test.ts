// Tests the HTTP API of the key-value store. As in etcd, each change creates the store's next revision, from 1 on, and
// a key's `version` counts its writes.
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assertEquals, assertMatch } from "@std/assert";
import { type ApiTestNode, type ApiTestResponse, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { HTTP_API } from "../../tests/wording/patterns/http_api.ts";

/** Bytes that are not valid UTF-8, in base64. */
const BYTES = btoa("\xff\0\x80");
const TEXT_RECORD = { key: "a/b", value: "2", create_revision: 1, mod_revision: 2, version: 2 };
const BINARY_RECORD = { key: "a/c", value_base64: BYTES, create_revision: 3, mod_revision: 3, version: 1 };

/** Runs a test on a store at revision 3 that holds `TEXT_RECORD` and `BINARY_RECORD`. */
function withTwoRecords(run: (node: ApiTestNode) => Promise<void>): Promise<void> {
  return withNode(async (node) => {
    // An encoded slash names the same key as a plain one.
    await node.ask("PUT", "/v1/kv/a%2Fb", { value: "büß" });
    await node.ask("PUT", "/v1/kv/a/b", { value: "2" });
    await node.ask("PUT", "/v1/kv/a/c", { value_base64: BYTES });
    await run(node);
  });
}

/** Writes the key "k". */
function put({ ask }: ApiTestNode, body: unknown, { idempotencyKey = "" } = {}): Promise<ApiTestResponse> {
  return ask("PUT", "/v1/kv/k", body, idempotencyKey ? { "idempotency-key": idempotencyKey } : {});
}

/** Reads the value of the key "k". */
async function storedValue({ ask }: ApiTestNode): Promise<unknown> {
  const { body } = await ask("GET", "/v1/kv/k");
  return body.value;
}

function assertOk(response: ApiTestResponse, body: ApiTestResponse["body"]): void {
  assertEquals(response.status, 200);
  assertEquals(response.body, body);
}

function assertRefused(response: ApiTestResponse, status: number, code: string): void {
  assertEquals(response.status, status);
  assertEquals(response.body.code, code);
}

Deno.test("each PUT returns the next revision", () =>
  withNode(async (node) => {
    const first = await put(node, { value: "büß" });
    const second = await put(node, { value: "2" });

    assertOk(first, { revision: 1 });
    assertOk(second, { revision: 2 });
  }));

Deno.test("GET returns a key's record, whether or not a stale read is allowed", () =>
  withTwoRecords(async ({ ask }) => {
    for (const query of ["", "?stale=true", "?stale=false", "?stale"]) {
      const text = await ask("GET", `/v1/kv/a/b${query}`);
      const binary = await ask("GET", `/v1/kv/a/c${query}`);

      assertOk(text, { ...TEXT_RECORD, revision: 3 });
      assertOk(binary, { ...BINARY_RECORD, revision: 3 });
    }
  }));

Deno.test("HEAD of a key has no body", () =>
  withTwoRecords(async ({ ask }) => {
    const response = await ask("HEAD", "/v1/kv/a/c");

    // `ask()` wraps a body that is not JSON in `text`.
    assertOk(response, { text: "" });
  }));

Deno.test("GET /v1/kv lists the records with a prefix, by default all", () =>
  withTwoRecords(async ({ ask }) => {
    const all = await ask("GET", "/v1/kv");
    const underA = await ask("GET", "/v1/kv?prefix=a/&stale=true");
    const underB = await ask("GET", "/v1/kv?prefix=b");

    assertOk(all, { kvs: [TEXT_RECORD, BINARY_RECORD], count: 2, more: false, revision: 3 });
    assertOk(underA, all.body);
    assertOk(underB, { kvs: [], count: 0, more: false, revision: 3 });
  }));

Deno.test("GET /v1/kv counts the records beyond its limit", () =>
  withTwoRecords(async ({ ask }) => {
    const response = await ask("GET", "/v1/kv?prefix=a/&limit=1");

    assertOk(response, { kvs: [TEXT_RECORD], count: 2, more: true, revision: 3 });
  }));

Deno.test("DELETE removes a key", () =>
  withTwoRecords(async ({ ask }) => {
    const deletion = await ask("DELETE", "/v1/kv/a/b");
    const read = await ask("GET", "/v1/kv/a/b");

    assertOk(deletion, { revision: 4, deleted: 1 });
    assertRefused(read, 404, "not_found");
    assertEquals(read.body.revision, 4);
  }));

Deno.test("a second DELETE of a key creates no revision", () =>
  withTwoRecords(async ({ ask }) => {
    await ask("DELETE", "/v1/kv/a/b"); // Creates revision 4.

    const response = await ask("DELETE", "/v1/kv/a/b");

    assertOk(response, { revision: 4, deleted: 0 });
  }));

Deno.test("exact_key reaches the keys that a URL's path cannot hold", () =>
  withNode(async ({ ask }) => {
    for (const key of [".", ".."]) {
      // A URL would resolve these as directories. The "-" is a placeholder.
      const path = `/v1/kv/-?exact_key=${key}`;

      await ask("PUT", path, { value: "v" });
      const read = await ask("GET", path);
      const deletion = await ask("DELETE", path);

      assertEquals(read.body.key, key);
      assertEquals(deletion.body.deleted, 1);
    }
  }));

Deno.test("a conditional PUT fails on a missing key", () =>
  withNode(async (node) => {
    for (const condition of [{ if_revision: 3 }, { if_value: "0" }]) {
      const response = await put(node, { value: "1", ...condition });

      assertRefused(response, 412, "precondition_failed");
      assertEquals(response.body.revision, 0);
      assertEquals(response.body.current, null);
    }
  }));

Deno.test("a PUT with if_revision 0 creates a missing key", () =>
  withNode(async (node) => {
    const response = await put(node, { value: "1", if_revision: 0 });

    assertOk(response, { revision: 1 });
  }));

Deno.test("a PUT with if_revision 0 fails on an existing key, with its current record", () =>
  withNode(async (node) => {
    await put(node, { value: "1" });

    const response = await put(node, { value: "2", if_revision: 0 });

    assertRefused(response, 412, "precondition_failed");
    assertEquals(response.body.revision, 1);
    assertEquals(response.body.current, { key: "k", value: "1", create_revision: 1, mod_revision: 1, version: 1 });
  }));

Deno.test("a conditional PUT succeeds if it names the key's value or last revision", () =>
  withNode(async (node) => {
    await put(node, { value: "1" });

    const byValue = await put(node, { value: "2", if_value: "1" });
    const byBase64Value = await put(node, { value: "3", if_value_base64: btoa("2") });
    const byRevision = await put(node, { value: "4", if_revision: 3 });

    assertOk(byValue, { revision: 2 });
    assertOk(byBase64Value, { revision: 3 });
    assertOk(byRevision, { revision: 4 });
  }));

Deno.test("a conditional DELETE succeeds only with the key's last revision", () =>
  withTwoRecords(async ({ ask }) => {
    const outdated = await ask("DELETE", `/v1/kv/a/b?if_revision=${TEXT_RECORD.create_revision}`);
    const current = await ask("DELETE", `/v1/kv/a/b?if_revision=${TEXT_RECORD.mod_revision}`);

    assertRefused(outdated, 412, "precondition_failed");
    assertOk(current, { revision: 4, deleted: 1 });
  }));

Deno.test("a PUT that is repeated with its Idempotency-Key returns the first response instead of writing", () =>
  withNode(async (node) => {
    assertOk(await put(node, { value: "1" }, { idempotencyKey: "first" }), { revision: 1 });
    assertOk(await put(node, { value: "2" }, { idempotencyKey: "second" }), { revision: 2 });

    const repeated = await put(node, { value: "1" }, { idempotencyKey: "first" });

    assertOk(repeated, { revision: 1 });
    assertEquals(await storedValue(node), "2");
  }));

Deno.test("a failed PUT that is repeated with its Idempotency-Key fails again, although its condition now holds", () =>
  withNode(async (node) => {
    const body = { value: "5", if_value: "4" };
    assertRefused(await put(node, body, { idempotencyKey: "early" }), 412, "precondition_failed");
    await put(node, { value: "4" });

    const repeated = await put(node, body, { idempotencyKey: "early" });

    assertRefused(repeated, 412, "precondition_failed");
    assertEquals(await storedValue(node), "4");
  }));

Deno.test("an Idempotency-Key cannot be reused for a different request", () =>
  withNode(async (node) => {
    await put(node, { value: "1" }, { idempotencyKey: "first" });

    const response = await put(node, { value: "3" }, { idempotencyKey: "first" });

    assertRefused(response, 422, "key_reused");
  }));

Deno.test("an Idempotency-Key may have up to 128 characters, none of them a space", () =>
  withNode(async (node) => {
    const longest = await put(node, { value: "3" }, { idempotencyKey: "x".repeat(128) });
    const tooLong = await put(node, { value: "3" }, { idempotencyKey: "x".repeat(129) });
    const withSpace = await put(node, { value: "3" }, { idempotencyKey: "a b" });

    assertOk(longest, { revision: 1 });
    assertRefused(tooLong, 400, "bad_request");
    assertRefused(withSpace, 400, "bad_request");
  }));

Deno.test("a PUT with a malformed body is refused with its flaw, without writing", () =>
  withNode(async (node) => {
    const cases: [body: unknown, detail: RegExp][] = [
      ["", /value/],
      ["{", /not valid JSON/],
      ["[]", /not a JSON object/],
      [{}, /^value: either value or value_base64/],
      [{ value: 1 }, /^value: /],
      [{ value: "1", value_base64: "MQ==" }, /^value and value_base64 are mutually exclusive/],
      [{ value_base64: "*" }, /^value_base64: invalid base64|^value: invalid base64/],
      [{ value: "1", if_revision: -1 }, /^if_revision: /],
      [{ value: "1", if_revision: 1.5 }, /^if_revision: /],
      [{ value: "1", if_revision: "1" }, /^if_revision: /],
      [{ value: "1", if_revision: 1, if_value: "1" }, HTTP_API.mutuallyExclusive],
      [{ value: "1", ifRevision: 1 }, /ifRevision/],
    ];

    for (const [body, detail] of cases) {
      const response = await put(node, body);

      assertRefused(response, 400, "bad_request");
      assertMatch(String(response.body.detail), detail);
    }
    assertRefused(await node.ask("GET", "/v1/kv/k"), 404, "not_found");
  }));

Deno.test("a malformed query is refused with the name of its parameter", () =>
  withNode(async ({ ask }) => {
    const cases: [method: string, path: string, detail: RegExp][] = [
      ["GET", "/v1/kv?limit=x", /^limit: /],
      ["GET", "/v1/kv?limit=10001", /^limit: .* to 10000/],
      ["GET", "/v1/kv?stale=yes", /^stale: /],
      ["GET", "/v1/kv/k?stale=1", /^stale: /],
      ["DELETE", "/v1/kv/k?if_revision=0", /^if_revision: /],
    ];

    for (const [method, path, detail] of cases) {
      const response = await ask(method, path);

      assertRefused(response, 400, "bad_request");
      assertMatch(String(response.body.detail), detail);
    }
  }));
