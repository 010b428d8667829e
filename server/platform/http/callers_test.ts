import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { type ApiTestNode, withNode } from "../../../tests/kits/server/api/api_kit.ts";

/** Asks as somebody who has no token. */
async function askBare(
  { api }: Pick<ApiTestNode, "api">,
  line: string,
  headers: Record<string, string> = {},
): Promise<readonly [status: number, text: string]> {
  const [method = "", path = ""] = line.split(" ");
  const response = await fetch(`http://${api}${path}`, {
    method,
    headers: { ...(method === "GET" ? {} : { "content-type": "application/json" }), ...headers },
    ...(method === "GET" ? {} : { body: "{}" }),
  });
  return [response.status, await response.text()];
}

/** What any program on the machine, and a proxy's clients, could do once. */
const TAKEN = [
  "GET /v1/config",
  "POST /v1/config",
  "PUT /v1/kv/stolen",
  "GET /v1/cluster",
  "POST /v1/pause",
];

Deno.test("a local address alone admits nobody, with or without a proxy", () =>
  withNode(async (node) => {
    for (const line of TAKEN) {
      for (const headers of [{}, { "x-forwarded-for": "203.0.113.9" }]) {
        const [status, text] = await askBare(node, line, headers);
        assertEquals(status, 401, line);
        assertStringIncludes(text, `--unix-socket ${node.socket}`);
      }
    }
    for (const path of ["/livez", "/readyz", "/metrics"]) {
      assertEquals((await askBare(node, `GET ${path}`))[0], 200, path);
    }
  }));

Deno.test("trusted loopback gets only the right to operate, and not through a proxy or a page", () =>
  withNode(async (node) => {
    const cases: [string, Record<string, string>, number][] = [
      ["GET /v1/cluster", {}, 200],
      ["POST /v1/metrics/reset", {}, 200],
      ["POST /v1/metrics/reset", { "content-type": "text/plain" }, 415],
      ["POST /v1/config", {}, 403],
      ["GET /v1/cluster", { "x-forwarded-for": "127.0.0.1" }, 401],
      ["GET /v1/cluster", { via: "1.1 proxy" }, 401],
      ["GET /v1/cluster", { origin: "http://evil.example" }, 403],
    ];
    for (const [line, headers, want] of cases) {
      const [status] = await askBare(node, line, headers);
      assertEquals(status, want, `${line} ${JSON.stringify(headers)}`);
    }
  }, ["--api-trust-loopback=true"]));

Deno.test("a page under a rebound name is refused", () =>
  withNode(async ({ api }) => {
    using client = Deno.createHttpClient({});
    // A name that leads to this machine and is none of the node's own.
    const response = await fetch(`http://[::ffff:127.0.0.1]:${api.split(":")[1]}/v1/cluster`, { client });
    assertEquals(response.status, 403, await response.text());
  }, ["--api-trust-loopback=true"]));

Deno.test("the socket lets in its owner alone, who may do everything", () =>
  withNode(async ({ socket }) => {
    const { mode } = await Deno.lstat(socket);
    assertEquals((mode ?? 0) & 0o777, 0o600);
    using client = Deno.createHttpClient({ proxy: { transport: "unix", path: socket } });
    const response = await fetch("http://any.name/v1/kv/a", {
      client,
      method: "PUT",
      headers: { origin: "http://any.name" },
      body: '{"value":"b"}',
    });
    assertEquals(response.status, 200);
    assert((await response.text()).includes("revision"));
  }));
