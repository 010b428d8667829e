// Tests who may call the API of a running node, over TCP and over its Unix socket. `withNode()` starts a single
// node without PostgreSQL.
import { assertEquals, assertStringIncludes } from "@std/assert";
import { type ApiTestNode, withNode } from "../../../tests/kits/server/api/api_kit.ts";

/** Sends a request such as "GET /v1/config" without a token. */
async function fetchWithoutToken(
  { api }: Pick<ApiTestNode, "api">,
  route: string,
  headers: Record<string, string> = {},
): Promise<{ status: number; text: string }> {
  const [method = "", path = ""] = route.split(" ");
  const response = await fetch(`http://${api}${path}`, {
    method,
    headers: method === "GET" ? headers : { "content-type": "application/json", ...headers },
    body: method === "GET" ? null : "{}",
  });
  return { status: response.status, text: await response.text() };
}

/** Routes that no local program, and no client of a local proxy, may call without a token. */
const PROTECTED_ROUTES = [
  "GET /v1/config",
  "POST /v1/config",
  "PUT /v1/kv/stolen",
  "GET /v1/cluster",
  "POST /v1/pause",
];

Deno.test("a client on loopback without a token is refused with a hint at the Unix socket", () =>
  withNode(async (node) => {
    const direct = {};
    const throughProxy = { "x-forwarded-for": "203.0.113.9" };

    for (const route of PROTECTED_ROUTES) {
      for (const headers of [direct, throughProxy]) {
        const { status, text } = await fetchWithoutToken(node, route, headers);

        assertEquals(status, 401, route);
        assertStringIncludes(text, `--unix-socket ${node.socket}`);
      }
    }
  }));

Deno.test("health checks and metrics need no token", () =>
  withNode(async (node) => {
    for (const route of ["GET /livez", "GET /readyz", "GET /metrics"]) {
      const { status } = await fetchWithoutToken(node, route);

      assertEquals(status, 200, route);
    }
  }));

Deno.test("the Unix socket is accessible only to its owner", () =>
  withNode(async ({ socket }) => {
    const { mode } = await Deno.lstat(socket);

    assertEquals((mode ?? 0) & 0o777, 0o600);
  }));

Deno.test("a client of the Unix socket may write without a token, whatever its host and origin", () =>
  withNode(async ({ socket }) => {
    using client = Deno.createHttpClient({ proxy: { transport: "unix", path: socket } });

    const response = await fetch("http://any.name/v1/kv/a", {
      client,
      method: "PUT",
      headers: { origin: "http://any.name" },
      body: '{"value":"b"}',
    });

    assertEquals(response.status, 200);
    assertStringIncludes(await response.text(), "revision");
  }));
