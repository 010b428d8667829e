/**
 * Classifies TLS failures, so that callers can branch on a code. Deno passes on only the message of its TLS library, so
 * matching that text is unavoidable, and is confined to this file.
 *
 * @module
 */

/** Ordered from specific to general, because the first match wins. */
const PATTERNS = [
  ["unknown_issuer", /UnknownIssuer|BadSignature/],
  ["ca_as_server", /CaUsedAsEndEntity/],
  ["expired", /certificate expired|: Expired/],
  ["not_yet_valid", /not valid yet|NotValidYet/],
  ["wrong_name", /not valid for name|NotValidForName/],
  ["wrong_purpose", /extended key usage|InvalidPurpose/],
  ["invalid_certificate", /invalid peer certificate/],
  ["client_certificate_required", /fatal alert: CertificateRequired/],
  [
    "client_certificate_refused",
    /fatal alert: (UnknownCA|BadCertificate|CertificateExpired|CertificateUnknown|AccessDenied|DecryptError|UnsupportedCertificate|CertificateRevoked)/,
  ],
  ["closed", /close_notify|HandshakeFailure|ProtocolVersion/],
  ["not_tls", /InvalidContentType|corrupt message|InvalidMessage/],
  ["unexpected_tls", /invalid HTTP version parsed/],
] as const;

/** Why a client's TLS connection failed. */
export type TlsErrorCode = typeof PATTERNS[number][0];

/** Classifies a TLS error of `fetch` or a connection, including its causes; null for any other error. */
export function tlsErrorCodeOf(error: unknown): TlsErrorCode | null {
  let text = "";
  for (let cause = error; cause instanceof Error; cause = cause.cause) text += ` ${cause.message}`;
  return PATTERNS.find(([, pattern]) => pattern.test(text))?.[0] ?? null;
}
