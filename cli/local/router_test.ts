import { assertEquals, assertMatch } from "@std/assert";
import { formatRouterToken } from "../../server/router/standalone/token.ts";
import { fakeProblem, runMain } from "../../tests/kits/cli/cli_kit.ts";

const API_TOKEN = `pgraft_${"a".repeat(43)}`;
/** Nothing is written there, because no node accepts the token. */
const ROUTER_INIT = ["router", "init", "--dir", "/nonexistent"];

Deno.test("router init reads its token from standard input", async () => {
  const credentials: (string | null)[] = [];
  await using node = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, (request) => {
    credentials.push(request.headers.get("authorization"));
    return fakeProblem(401, "unauthorized");
  });
  const token = formatRouterToken({ apiToken: API_TOKEN, caPin: null, apis: [`http://127.0.0.1:${node.addr.port}`] });

  await runMain(ROUTER_INIT, { input: `${token}\n` });

  assertEquals(credentials, [`Bearer ${API_TOKEN}`]);
});

Deno.test("router init says where to get a token if its input is empty", async () => {
  const { code, err } = await runMain(ROUTER_INIT, { input: "" });

  assertEquals(code, 1);
  assertMatch(err, /pgraft ctl token router/);
});
