import { assertEquals } from "@std/assert";
import { encodeSslRequest, errorResponse } from "./messages.ts";

Deno.test("encodeSslRequest() writes the length and the request code", () => {
  // Length 8, then the code 80877103.
  assertEquals([...encodeSslRequest()], [0, 0, 0, 8, 4, 210, 22, 47]);
});

Deno.test("errorResponse() writes the given fields, and no NUL inside of one", () => {
  const message = errorResponse({ severity: "FATAL", sqlState: "57P03", message: "n\0o" });
  assertEquals(message, "E\0\0\0\x1eSFATAL\0VFATAL\0C57P03\0Mno\0\0");
});
