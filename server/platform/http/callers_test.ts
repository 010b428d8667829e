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
    headers: method === "GET" ? headers : { "content-type": "application/json", ...headers },
    body: method === "GET" ? null : "{}",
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
