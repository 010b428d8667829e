import { assertEquals, assertMatch } from "@std/assert";
import { withNode } from "../../tests/kits/server/api/api_kit.ts";

Deno.test("a witness has no server to install the extension for", () =>
  withNode(async ({ ask }) => {
    const answer = await ask("POST", "/v1/functions", {});
    assertEquals(answer.status, 409);
    assertMatch(String(answer.body.detail), /no PostgreSQL/);
  }));
