import { assertEquals } from "@std/assert";
import { documentedRights, rightsMarkdown } from "./api_rights.ts";
import { unaligned } from "./sql_reference.ts";

Deno.test("docs/security.md says of every route who may call it (deno task docs rights writes it)", async () => {
  assertEquals(unaligned(await documentedRights()), unaligned(rightsMarkdown()));
});
