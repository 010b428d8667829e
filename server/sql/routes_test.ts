import { assertEquals } from "@std/assert";
import { withNode } from "../../tests/kits/server/api/api_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("a witness has no server to install the extension for", (t) =>
  withNode(async ({ ask }) => {
    const answer = await ask("POST", "/v1/functions", {});
    assertEquals(answer.status, 409);
    await assertWording(t, String(answer.body.detail));
  }));
