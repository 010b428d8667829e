import { assertEquals, assertStringIncludes } from "@std/assert";
import { withNode } from "../../../tests/kits/server/api/api_kit.ts";

const CASES = [
  ["POST", "/v1/sql", "plain SQL"],
  ["GET", "/v1/sql/7", "plain SQL"],
  ["POST", "/v1/nodes/2/key", "pgraft init --replace"],
  ["POST", "/v1/drill", "POST /v1/switchover"],
  ["PATCH", "/config", "POST /v1/config, /v1/pause or /v1/resume"],
  ["PUT", "/config", "POST /v1/config"],
  ["POST", "/switchover", "POST /v1/switchover"],
  ["POST", "/failover", "POST /v1/failover"],
  ["POST", "/restart", "POST /v1/nodes/:id/restart"],
  ["POST", "/reload", "POST /v1/nodes/:id/reload"],
  ["POST", "/reinitialize", "POST /v1/nodes/:id/reinit"],
  ["DELETE", "/switchover", "DELETE /v1/schedule/:id"],
  ["DELETE", "/restart", "DELETE /v1/schedule/:id"],
] as const;

Deno.test("a removed route fails with its replacement", () =>
  withNode(async ({ ask }) => {
    for (const [method, path, replacement] of CASES) {
      const { status, body } = await ask(method, path);
      assertEquals(status, 404, path);
      assertStringIncludes(String(body.detail), `was removed; use ${replacement}`);
    }
  }));
