/** Deno's TLS errors have a message but no code. The first pattern that matches counts. */
const PATTERNS: readonly (readonly [TlsErrorCode, RegExp])[] = [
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
];

/** Why a client's TLS connection failed. */
export type TlsErrorCode =
  | "unknown_issuer"
  | "ca_as_server"
  | "expired"
  | "not_yet_valid"
  | "wrong_name"
  | "wrong_purpose"
  | "invalid_certificate"
  | "client_certificate_required"
  | "client_certificate_refused"
  | "closed"
  | "not_tls"
  | "unexpected_tls";

/**
 * Classifies a client's TLS error.
 *
 * @param error The error thrown by `fetch` or a connection. Its causes count too.
 * @returns The code; null if it is not a TLS error.
 */
export function tlsErrorCodeOf(error: unknown): TlsErrorCode | null {
  let text = "";
  for (let at = error; at instanceof Error; at = at.cause) {
    text += ` ${at.message}`;
  }
  return PATTERNS.find(([, pattern]) => pattern.test(text))?.[0] ?? null;
}
