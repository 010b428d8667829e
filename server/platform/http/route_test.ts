import { assert, assertEquals } from "@std/assert";
import { jsonResponse, type Route, type RouteResponse } from "./route.ts";
import { RouteTable } from "./route_table.ts";

function route(method: Route["method"], path: string): Route {
  const handle = (): RouteResponse => jsonResponse({});
  return { method, path, access: "open", summary: path, handle };
}

const TABLE = new RouteTable([
  route("GET", "/v1/log"),
  route("POST", "/v1/log"),
  route("GET", "/v1/log/wait"),
  route("GET", "/v1/log/:index"),
  route("GET", "/v1/kv/:key*"),
  route("PUT", "/v1/kv/:key*"),
  route("POST", "/v1/nodes/:id/promote"),
]);

/** The pattern of the route that serves a request, and the values of its parameters. */
function matchOf(method: string, path: string): { pattern: string; params: object } {
  const match = TABLE.find(method, path);
  assert(match.kind === "route", `${method} ${path} must have a route`);
  return { pattern: match.route.path, params: { ...match.params } };
}

/** The methods that are offered instead of one that the path does not support. */
function alternativesTo(method: string, path: string): readonly string[] {
  const match = TABLE.find(method, path);
  assert(match.kind === "other_methods", `${method} ${path} must have only other methods`);
  return match.allow;
}

function assertUnknown(method: string, path: string): void {
  const { kind } = TABLE.find(method, path);
  assert(kind !== "route" && kind !== "other_methods", `${method} ${path} must be unknown`);
}

Deno.test("RouteTable matches a literal path", () => {
  assertEquals(matchOf("GET", "/v1/log"), { pattern: "/v1/log", params: {} });
});

Deno.test("RouteTable serves HEAD by the route for GET", () => {
  assertEquals(matchOf("HEAD", "/v1/log"), { pattern: "/v1/log", params: {} });
});

Deno.test("RouteTable does not take a literal route's segment for a parameter", () => {
  assertEquals(matchOf("GET", "/v1/log/wait"), { pattern: "/v1/log/wait", params: {} });
});

Deno.test("RouteTable captures one segment for a parameter", () => {
  assertEquals(matchOf("GET", "/v1/log/7"), { pattern: "/v1/log/:index", params: { index: "7" } });
  assertEquals(matchOf("POST", "/v1/nodes/3/promote"), { pattern: "/v1/nodes/:id/promote", params: { id: "3" } });
});

Deno.test("RouteTable captures the rest of the path for a parameter with a star", () => {
  assertEquals(matchOf("GET", "/v1/kv/a"), { pattern: "/v1/kv/:key*", params: { key: "a" } });
  assertEquals(matchOf("GET", "/v1/kv/a/b//c"), { pattern: "/v1/kv/:key*", params: { key: "a/b//c" } });
});

Deno.test("RouteTable decodes a parameter", () => {
  assertEquals(matchOf("GET", "/v1/kv/a%2Fb%20%C3%BC"), { pattern: "/v1/kv/:key*", params: { key: "a/b ü" } });
});

Deno.test("RouteTable lists a path's methods if the requested one is not among them", () => {
  assertEquals(alternativesTo("DELETE", "/v1/log"), ["GET", "HEAD", "POST"]);
  assertEquals(alternativesTo("POST", "/v1/log/wait"), ["GET", "HEAD"]);
  assertEquals(alternativesTo("PATCH", "/v1/kv/a"), ["GET", "HEAD", "PUT"]);
  assertEquals(alternativesTo("HEAD", "/v1/nodes/3/promote"), ["POST"]);
});

Deno.test("RouteTable does not match an empty parameter", () => {
  assertUnknown("GET", "/v1/log/");
  assertUnknown("GET", "/v1/kv/");
  assertUnknown("POST", "/v1/nodes//promote");
});

Deno.test("RouteTable does not match a parameter that is not valid UTF-8", () => {
  assertUnknown("GET", "/v1/kv/%FF");
});

Deno.test("RouteTable does not match a path with too many or too few segments", () => {
  assertUnknown("GET", "/v1/log/7/8");
  assertUnknown("GET", "/");
  assertUnknown("GET", "");
});

Deno.test("RouteTable is case-sensitive", () => {
  assertUnknown("GET", "/V1/log");
});

Deno.test("RouteTable does not match the name of an object property", () => {
  assertUnknown("GET", "/v1/constructor");
});
