import { assertEquals } from "@std/assert";
import { withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("POST /v1/functions returns 409 on a witness, which has no PostgreSQL", (t) =>
  // The kit's node is a witness.
  withNode(async ({ ask: request }) => {
    const response = await request("POST", "/v1/functions", {});

    assertEquals(response.status, 409);
    await assertWording(t, String(response.body.detail));
  }));
