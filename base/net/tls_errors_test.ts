import { assertEquals } from "@std/assert";
import { tlsErrorCodeOf } from "./tls_errors.ts";

Deno.test("tlsErrorCodeOf() finds the most specific code, also in a cause", () => {
  const table = [
    ["invalid peer certificate: UnknownIssuer", "unknown_issuer"],
    ["invalid peer certificate: Expired", "expired"],
    ["invalid peer certificate: BadEncoding", "invalid_certificate"],
    ["received fatal alert: CertificateExpired", "client_certificate_refused"],
    ["Connection refused", null],
  ] as const;
  for (const [message, code] of table) {
    const cause = new Error(message);
    assertEquals(tlsErrorCodeOf(new Error("fetch failed", { cause })), code);
  }
});
