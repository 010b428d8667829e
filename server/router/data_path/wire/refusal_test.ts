import { assertEquals } from "@std/assert";
import { encodeClientRefusal } from "./refusal.ts";

Deno.test("encodeClientRefusal() encodes a FATAL ErrorResponse as PostgreSQL does", () => {
  const bytes = encodeClientRefusal({ code: "57P03", message: "no", hint: "wait" });

  // A type byte, a length that excludes it, and the fields, each with its one-letter code.
  const [type] = bytes;
  const length = new DataView(bytes.buffer, bytes.byteOffset).getUint32(1);
  const fields = new TextDecoder().decode(bytes.subarray(5)).split("\0");
  assertEquals([type, length], ["E".charCodeAt(0), bytes.length - 1]);
  assertEquals(fields, ["SFATAL", "VFATAL", "C57P03", "Mno", "Hwait", "", ""]);
});
