import { assertEquals } from "@std/assert";
import { encodeSslRequest, errorResponse } from "./messages.ts";

Deno.test("encodeSslRequest() writes the length and the request code", () => {
  const length = [0, 0, 0, 8];
  const sslRequestCode = [4, 210, 22, 47]; // 80877103

  assertEquals([...encodeSslRequest()], [...length, ...sslRequestCode]);
});

Deno.test("errorResponse() writes the type, the length and the NUL-terminated fields", () => {
  const message = errorResponse({ severity: "FATAL", sqlState: "57P03", message: "no" });

  // The length counts its own 4 bytes, three fields of 7, one of 4, and the final NUL.
  const lengthOf30 = "\0\0\0\x1e";
  assertEquals(message, `E${lengthOf30}SFATAL\0VFATAL\0C57P03\0Mno\0\0`);
});

Deno.test("errorResponse() removes a NUL from a field, which it would end early", () => {
  const withNul = errorResponse({ severity: "FATAL", sqlState: "57P03", message: "n\0o" });
  const withoutNul = errorResponse({ severity: "FATAL", sqlState: "57P03", message: "no" });

  assertEquals(withNul, withoutNul);
});
