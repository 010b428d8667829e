import { assertEquals } from "@std/assert";
import { encodeClientRefusal } from "./refusal.ts";

Deno.test("encodeClientRefusal() encodes a FATAL ErrorResponse as PostgreSQL does", () => {
  const bytes = encodeClientRefusal({ code: "57P03", message: "no", hint: "wait" });

  // A type byte, a length that excludes it, and the fields, each with its one-letter code.
  const type = new TextDecoder().decode(bytes.subarray(0, 1));
  const length = new DataView(bytes.buffer, bytes.byteOffset).getUint32(1);
  const fields = new TextDecoder().decode(bytes.subarray(5));
  assertEquals(type, "E");
  assertEquals(length, bytes.length - 1);
  assertEquals(fields, "SFATAL\0VFATAL\0C57P03\0Mno\0Hwait\0\0");
});
