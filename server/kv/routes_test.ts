// Tests the HTTP API of the key-value store.
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assertEquals, assertMatch } from "@std/assert";
import { withNode } from "../../tests/kits/server/api/api_kit.ts";
import { HTTP_API } from "../../tests/wording/patterns/http_api.ts";

const BYTES = btoa("\xff\0\x80");

Deno.test("keys are written, read, listed and deleted", () =>
  withNode(async ({ ask }) => {
    const written = await ask("PUT", "/v1/kv/a%2Fb", { value: "büß" });
    assertEquals([written.status, written.body], [200, { revision: 1 }]);

    const again = await ask("PUT", "/v1/kv/a/b", { value: "2" });
    assertEquals(again.body, { revision: 2 });

    await ask("PUT", "/v1/kv/a/c", { value_base64: BYTES });

    const record = { key: "a/b", value: "2", create_revision: 1, mod_revision: 2, version: 2 };
    const bytes = { key: "a/c", value_base64: BYTES, create_revision: 3, mod_revision: 3, version: 1 };

    for (const query of ["", "?stale=true", "?stale=false", "?stale"]) {
      const read = await ask("GET", `/v1/kv/a/b${query}`);
      assertEquals([read.status, read.body], [200, { ...record, revision: 3 }]);
      assertEquals((await ask("GET", `/v1/kv/a/c${query}`)).body, { ...bytes, revision: 3 });
    }

    const all = { kvs: [record, bytes], count: 2, more: false, revision: 3 };
    assertEquals((await ask("GET", "/v1/kv")).body, all);
    assertEquals((await ask("GET", "/v1/kv?prefix=a/&stale=true")).body, all);
    assertEquals((await ask("GET", "/v1/kv?prefix=a/&limit=1")).body, {
      kvs: [record],
      count: 2,
      more: true,
      revision: 3,
    });
    assertEquals((await ask("GET", "/v1/kv?prefix=b")).body, { kvs: [], count: 0, more: false, revision: 3 });

    const deleted = await ask("DELETE", "/v1/kv/a/b");
    assertEquals([deleted.status, deleted.body], [200, { revision: 4, deleted: 1 }]);
    assertEquals((await ask("DELETE", "/v1/kv/a/b")).body, { revision: 4, deleted: 0 });

    const missing = await ask("GET", "/v1/kv/a/b");
    assertEquals([missing.status, missing.body.code, missing.body.revision], [404, "not_found", 4]);

    const head = await ask("HEAD", "/v1/kv/a/c");
    assertEquals([head.status, head.body], [200, { text: "" }]);
  }));

Deno.test("a compare-and-set succeeds only if its condition holds, and otherwise returns the current record", () =>
  withNode(async ({ ask }) => {
    const put = async (body: unknown): Promise<unknown[]> => {
      const answer = await ask("PUT", "/v1/kv/k", body);
      return [answer.status, answer.body.revision, answer.body.current];
    };

    assertEquals(await put({ value: "1", if_revision: 3 }), [412, 0, null]);
    assertEquals(await put({ value: "1", if_value: "0" }), [412, 0, null]);
    assertEquals(await put({ value: "1", if_revision: 0 }), [200, 1, undefined]);

    const current = { key: "k", value: "1", create_revision: 1, mod_revision: 1, version: 1 };
    assertEquals(await put({ value: "2", if_revision: 0 }), [412, 1, current]);
    assertEquals(await put({ value: "2", if_value: "1" }), [200, 2, undefined]);
    assertEquals(await put({ value: "3", if_value_base64: btoa("2") }), [200, 3, undefined]);
    assertEquals(await put({ value: "4", if_revision: 3 }), [200, 4, undefined]);

    const kept = await ask("DELETE", "/v1/kv/k?if_revision=3");
    assertEquals([kept.status, kept.body.code], [412, "precondition_failed"]);

    const deleted = await ask("DELETE", "/v1/kv/k?if_revision=4");
    assertEquals([deleted.status, deleted.body], [200, { revision: 5, deleted: 1 }]);
  }));

Deno.test("a repetition with its Idempotency-Key returns the first answer", () =>
  withNode(async ({ ask }) => {
    const put = async (value: string, key: string): Promise<unknown> => {
      const { status, body } = await ask("PUT", "/v1/kv/k", { value }, { "idempotency-key": key });
      return [status, body.code ?? body.revision];
    };

    assertEquals(await put("1", "first"), [200, 1]);
    assertEquals(await put("2", "second"), [200, 2]);
    assertEquals(await put("1", "first"), [200, 1]);
    assertEquals((await ask("GET", "/v1/kv/k")).body.value, "2");
    assertEquals(await put("3", "first"), [422, "key_reused"]);
    assertEquals(await put("3", "x".repeat(128)), [200, 3]);
    assertEquals(await put("3", "x".repeat(129)), [400, "bad_request"]);
    assertEquals(await put("3", "a b"), [400, "bad_request"]);

    // A failed compare-and-set fails again when repeated, although its condition now holds.
    const early = { "idempotency-key": "early" };
    const body = { value: "5", if_value: "4" };

    assertEquals((await ask("PUT", "/v1/kv/k", body, early)).status, 412);

    await ask("PUT", "/v1/kv/k", { value: "4" });
    assertEquals((await ask("PUT", "/v1/kv/k", body, early)).status, 412);
    assertEquals((await ask("GET", "/v1/kv/k")).body.value, "4");
  }));

Deno.test("malformed requests of the store are refused, and name their field", () =>
  withNode(async ({ ask }) => {
    const puts: [body: unknown, detail: RegExp][] = [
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

    for (const [body, detail] of puts) {
      const answer = await ask("PUT", "/v1/kv/k", body);
      assertEquals([answer.status, answer.body.code], [400, "bad_request"]);
      assertMatch(String(answer.body.detail), detail);
    }

    const others: [method: string, path: string, detail: RegExp][] = [
      ["GET", "/v1/kv?limit=x", /^limit: /],
      ["GET", "/v1/kv?limit=10001", /^limit: .* to 10000/],
      ["GET", "/v1/kv?stale=yes", /^stale: /],
      ["GET", "/v1/kv/k?stale=1", /^stale: /],
      ["DELETE", "/v1/kv/k?if_revision=0", /^if_revision: /],
    ];

    for (const [method, path, detail] of others) {
      const answer = await ask(method, path);
      assertEquals([answer.status, answer.body.code], [400, "bad_request"]);
      assertMatch(String(answer.body.detail), detail);
    }

    assertEquals((await ask("GET", "/v1/kv/k")).status, 404);
  }));

Deno.test("the keys that a path can't hold are given in the query", () =>
  withNode(async ({ ask }) => {
    for (const key of [".", ".."]) {
      const path = `/v1/kv/-?exact_key=${key}`;
      await ask("PUT", path, { value: "v" });
      assertEquals((await ask("GET", path)).body.key, key);
      assertEquals((await ask("DELETE", path)).body.deleted, 1);
    }
  }));
