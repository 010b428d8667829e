import { assertEquals } from "@std/assert";
import { referenceMarkdown } from "./sql_markdown.ts";
import { documentedReference, unaligned } from "./sql_reference.ts";

Deno.test("docs/sql.md has the reference of every function and view (deno task docs sql writes it)", async () => {
  assertEquals(unaligned(await documentedReference()), unaligned(referenceMarkdown()));
});
