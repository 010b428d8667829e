import { assertEquals } from "@std/assert";
import { requestTo } from "./request.ts";

Deno.test("requestTo() escapes a path parameter", () => {
  const { path } = requestTo("GET /v1/kv/:key*", { key: "a/b?$&" });

  assertEquals(path, "/v1/kv/a%2Fb%3F%24%26");
});

Deno.test("requestTo() puts the other parameters into the query, even a 0", () => {
  const { path } = requestTo("GET /v1/nodes/:id/logs", { id: 2, lines: 0 });

  assertEquals(path, "/v1/nodes/2/logs?lines=0");
});

Deno.test("requestTo() omits a parameter that is false or null", () => {
  assertEquals(requestTo("GET /v1/kv/:key*", { key: "a", stale: false }).path, "/v1/kv/a");
  assertEquals(requestTo("GET /v1/nodes/:id/logs", { id: 2, after: null }).path, "/v1/nodes/2/logs");
});

Deno.test("requestTo() marks a dry run as idempotent", () => {
  assertEquals(requestTo("POST /v1/config", { body: { dry_run: true } }).isIdempotent, true);
  assertEquals(requestTo("DELETE /v1/backups/:backup", { backup: "b", dry_run: true }).isIdempotent, true);
});

Deno.test("requestTo() does not mark the change itself as idempotent", () => {
  assertEquals(requestTo("POST /v1/config", { body: { dry_run: false } }).isIdempotent, false);
  assertEquals(requestTo("DELETE /v1/backups/:backup", { backup: "b", dry_run: false }).isIdempotent, false);
});

Deno.test("requestTo() does not compile with parameters that do not fit the route", () => {
  // @ts-expect-error The path needs an ID.
  requestTo("GET /v1/nodes/:id", {});
  // @ts-expect-error The query has no such parameter.
  requestTo("GET /v1/slots", { member: 1 });
  // @ts-expect-error The body is required.
  requestTo("PUT /v1/nodes/:id/maintenance", { id: 1 });
  // @ts-expect-error The target is a number.
  requestTo("POST /v1/switchover", { body: { target: "node2" } });
});
