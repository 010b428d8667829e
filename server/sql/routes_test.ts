/**
 * Tests the API call that installs pgraft's SQL functions. `withNode()` starts a witness: a node that votes, but has
 * no PostgreSQL. `assertWording()` compares a message with its snapshot.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("POST /v1/functions returns 409 on a witness, which has no PostgreSQL", (t) =>
  withNode(async ({ ask }) => {
    const response = await ask("POST", "/v1/functions", {});

    assertEquals(response.status, 409);
    assertStringIncludes(String(response.body.detail), "does not manage a PostgreSQL server");
    await assertWording(t, String(response.body.detail));
  }));
