import { assertEquals } from "@std/assert";
import { TABLE_TYPE } from "./table_name.ts";

Deno.test("a table name is parsed by SQL's rules for identifiers", () => {
  const cases = [
    ["Orders", { schema: null, name: "orders" }],
    ["Sales.Übrige", { schema: "sales", name: "Übrige" }],
    ['"a.b"."Say ""hi"""', { schema: "a.b", name: 'Say "hi"' }],
    // PostgreSQL truncates identifiers to 63 bytes.
    ["é".repeat(40), { schema: null, name: "é".repeat(31) }],
    ["shop.sales.orders", null],
    ["open orders", null],
    ['""', null],
  ] as const;
  for (const [text, expected] of cases) {
    const parsed = TABLE_TYPE.parse(text);
    assertEquals(parsed.ok ? parsed.value : null, expected, text);
  }
});
