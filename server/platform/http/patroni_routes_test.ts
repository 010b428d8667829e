// pgraft imitates only the read-only routes of Patroni's REST API. `withNode()` starts a single node without
// PostgreSQL, and `ask()` sends it a request.

import { assertEquals } from "@std/assert";
import { withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const PATRONI_MUTATING_ROUTES = [
  ["PATCH", "/config"],
  ["PUT", "/config"],
  ["POST", "/switchover"],
  ["POST", "/failover"],
  ["POST", "/restart"],
  ["POST", "/reload"],
  ["POST", "/reinitialize"],
  ["DELETE", "/switchover"],
  ["DELETE", "/restart"],
] as const;

Deno.test("a mutating route of Patroni returns a 404 that names pgraft's equivalent", (t) =>
  withNode(async ({ ask }) => {
    const messages: Record<string, string> = {};

    for (const [method, path] of PATRONI_MUTATING_ROUTES) {
      const { status, body } = await ask(method, path);

      assertEquals(status, 404, path);
      messages[`${method} ${path}`] = String(body.detail);
    }
    await assertWording(t, messages);
  }));
