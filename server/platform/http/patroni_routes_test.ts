// pgraft imitates only the read-only routes of Patroni's REST API. `withNode()` starts a single node without
// PostgreSQL, and `ask()` sends it a request.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const PATRONI_MUTATING_ROUTES = [
  { method: "PATCH", path: "/config", equivalent: "POST /v1/config, /v1/pause or /v1/resume" },
  { method: "PUT", path: "/config", equivalent: "POST /v1/config" },
  { method: "POST", path: "/switchover", equivalent: "POST /v1/switchover" },
  { method: "POST", path: "/failover", equivalent: "POST /v1/failover" },
  { method: "POST", path: "/restart", equivalent: "POST /v1/nodes/:id/restart" },
  { method: "POST", path: "/reload", equivalent: "POST /v1/nodes/:id/reload" },
  { method: "POST", path: "/reinitialize", equivalent: "POST /v1/nodes/:id/reinit" },
  { method: "DELETE", path: "/switchover", equivalent: "DELETE /v1/schedule/:id" },
  { method: "DELETE", path: "/restart", equivalent: "DELETE /v1/schedule/:id" },
];

Deno.test("a mutating route of Patroni returns a 404 that names pgraft's equivalent", (t) =>
  withNode(async ({ ask }) => {
    const messages: Record<string, string> = {};

    for (const { method, path, equivalent } of PATRONI_MUTATING_ROUTES) {
      const { status, body } = await ask(method, path);

      assertEquals(status, 404, path);
      assertStringIncludes(String(body.detail), `pgraft calls this ${equivalent}`);
      messages[`${method} ${path}`] = String(body.detail);
    }
    await assertWording(t, messages);
  }));
