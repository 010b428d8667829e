// `pgraft router init` sets up a connection router on a host outside the cluster. It needs a router token, which
// combines an API token with the addresses of the nodes.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { formatRouterToken } from "../../server/router/standalone/token.ts";
import { fakeProblem, runMain, startFakeNode } from "../../tests/kits/cli/cli_kit.ts";
import { EXIT } from "../framework/failure.ts";

/** It has the length of a real token: 32 bytes in base64. */
const API_TOKEN = `pgraft_${"a".repeat(43)}`;
/** Nothing is written to the directory, because no node accepts the token. */
const ROUTER_INIT = ["router", "init", "--dir", "/nonexistent"];

Deno.test("router init reads its token from standard input", async () => {
  await using node = startFakeNode(() => fakeProblem(401, "unauthorized"));
  const routerToken = formatRouterToken({ apiToken: API_TOKEN, caPin: null, apis: [`http://${node.api}`] });

  await runMain(ROUTER_INIT, { input: `${routerToken}\n` });

  assertEquals(node.seen.map(({ headers }) => headers.get("authorization")), [`Bearer ${API_TOKEN}`]);
});

Deno.test("router init says where to get a token if its input is empty", async () => {
  const { code, err } = await runMain(ROUTER_INIT, { input: "" });

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, "pgraft ctl token router");
});
