import { assertEquals } from "@std/assert";
import { tlsErrorCodeOf } from "./tls_errors.ts";

/** An error as `fetch()` throws it, with the TLS library's message in its cause. */
function fetchError(message: string): Error {
  return new Error("fetch failed", { cause: new Error(message) });
}

Deno.test("tlsErrorCodeOf() says why a server's certificate is invalid", () => {
  assertEquals(tlsErrorCodeOf(fetchError("invalid peer certificate: UnknownIssuer")), "unknown_issuer");
  assertEquals(tlsErrorCodeOf(fetchError("invalid peer certificate: Expired")), "expired");
});

Deno.test("tlsErrorCodeOf() has a general code for other defects of a certificate", () => {
  assertEquals(tlsErrorCodeOf(fetchError("invalid peer certificate: BadEncoding")), "invalid_certificate");
});

Deno.test("tlsErrorCodeOf() attributes an alert from the server to the client's certificate", () => {
  assertEquals(tlsErrorCodeOf(fetchError("received fatal alert: CertificateExpired")), "client_certificate_refused");
});

Deno.test("tlsErrorCodeOf() returns null for an error that is unrelated to TLS", () => {
  assertEquals(tlsErrorCodeOf(fetchError("Connection refused")), null);
});
