import { assertEquals } from "@std/assert";
import { TABLE_TYPE } from "./table_name.ts";

/** Parses a table name from the command line. Returns null if it is rejected. */
function parseTable(text: string): unknown {
  const parsed = TABLE_TYPE.parse(text);
  return parsed.ok ? parsed.value : null;
}

Deno.test("an unquoted table name has its ASCII letters folded to lower case", () => {
  assertEquals(parseTable("Orders"), { schema: null, name: "orders" });
  assertEquals(parseTable("Sales.Übrige"), { schema: "sales", name: "Übrige" });
});

Deno.test("a quoted table name is taken literally", () => {
  assertEquals(parseTable('"a.b"."Say ""hi"""'), { schema: "a.b", name: 'Say "hi"' });
});

Deno.test("a table name is truncated to 63 bytes, as in PostgreSQL", () => {
  // Each é has two bytes.
  assertEquals(parseTable("é".repeat(40)), { schema: null, name: "é".repeat(31) });
});

Deno.test("a table name with a database is rejected", () => {
  assertEquals(parseTable("shop.sales.orders"), null);
});

Deno.test("a table name that is not an SQL identifier is rejected", () => {
  assertEquals(parseTable("open orders"), null);
  assertEquals(parseTable('""'), null);
});
