import { assertEquals } from "@std/assert";
import { withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const CASES = [
  ["POST", "/v1/sql"],
  ["GET", "/v1/sql/7"],
  ["POST", "/v1/nodes/2/key"],
  ["POST", "/v1/drill"],
  ["PATCH", "/config"],
  ["PUT", "/config"],
  ["POST", "/switchover"],
  ["POST", "/failover"],
  ["POST", "/restart"],
  ["POST", "/reload"],
  ["POST", "/reinitialize"],
  ["DELETE", "/switchover"],
  ["DELETE", "/restart"],
  ["GET", "/page"],
  ["POST", "/v1/page/links"],
  ["POST", "/v1/page/session"],
  ["DELETE", "/v1/page/session"],
  ["POST", "/v1/router/survey"],
] as const;

Deno.test("a removed route fails with its replacement", (t) =>
  withNode(async ({ ask }) => {
    const messages: Record<string, string> = {};
    for (const [method, path] of CASES) {
      const { status, body } = await ask(method, path);
      assertEquals(status, 404, path);
      messages[`${method} ${path}`] = String(body.detail);
    }
    await assertWording(t, messages);
  }));
