import { assertEquals } from "@std/assert";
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

/** The expected result is the matching route with its parameters, the path's other methods, or null for no match. */
const CASES: [method: string, path: string, expected: unknown][] = [
  ["GET", "/v1/log", ["/v1/log", {}]],
  ["HEAD", "/v1/log", ["/v1/log", {}]],
  ["GET", "/v1/log/wait", ["/v1/log/wait", {}]],
  ["GET", "/v1/log/7", ["/v1/log/:index", { index: "7" }]],
  ["GET", "/v1/kv/a", ["/v1/kv/:key*", { key: "a" }]],
  ["GET", "/v1/kv/a/b//c", ["/v1/kv/:key*", { key: "a/b//c" }]],
  ["GET", "/v1/kv/a%2Fb%20%C3%BC", ["/v1/kv/:key*", { key: "a/b ü" }]],
  ["POST", "/v1/nodes/3/promote", ["/v1/nodes/:id/promote", { id: "3" }]],
  ["DELETE", "/v1/log", ["GET", "HEAD", "POST"]],
  ["POST", "/v1/log/wait", ["GET", "HEAD"]],
  ["PATCH", "/v1/kv/a", ["GET", "HEAD", "PUT"]],
  ["HEAD", "/v1/nodes/3/promote", ["POST"]],
  ["GET", "/v1/log/", null],
  ["GET", "/v1/log/7/8", null],
  ["GET", "/v1/kv/", null],
  ["GET", "/v1/kv/%FF", null],
  ["GET", "/V1/log", null],
  ["GET", "/", null],
  ["GET", "", null],
  ["POST", "/v1/nodes//promote", null],
  ["GET", "/v1/constructor", null],
];

for (const [method, path, expected] of CASES) {
  Deno.test(`RouteTable resolves ${method} "${path}" to ${JSON.stringify(expected)}`, () => {
    const match = TABLE.find(method, path);
    let found: unknown = null;

    if (match.kind === "route") found = [match.route.path, { ...match.params }];
    if (match.kind === "other_methods") found = match.allow;

    assertEquals(found, expected);
  });
}
