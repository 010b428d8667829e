/**
 * Translates a failed TLS connection to a peer into advice for the operator. In the texts, "it" is the peer.
 *
 * @module
 */
import { type TlsErrorCode, tlsErrorCodeOf } from "../../../base/mod.ts";

const UNTRUSTED =
  "its certificate is not signed by an authority that this node trusts; compare tls_ca of the two, or with auto_tls the secret";
const REFUSED = "it does not accept this node's certificate; compare tls_ca of the two, or with auto_tls the secret";

const EXPLANATIONS: Readonly<Record<TlsErrorCode, string>> = {
  unknown_issuer: UNTRUSTED,
  ca_as_server: UNTRUSTED,
  expired: "its certificate has expired; renew it there",
  not_yet_valid: "its certificate is not valid yet; compare the clocks of the two",
  wrong_name: "its certificate is for another name; issue one for the address that it is reached by",
  wrong_purpose: "its certificate may not be used by a server",
  invalid_certificate: "its certificate is not accepted",
  client_certificate_required: REFUSED,
  client_certificate_refused: REFUSED,
  closed: "it ended the TLS handshake; if it does so again, compare tls_ca of the two",
  not_tls: "it does not speak TLS; set tls_cert, tls_key and tls_ca there, and restart it",
  unexpected_tls:
    "that port expects TLS, and this node has none; set it up with pgraft init --join, or set auto_tls in [raft]",
};

/** Explains a TLS error of `fetch` or a connection; null for any other error. */
export function describeTlsError(error: unknown): string | null {
  const code = tlsErrorCodeOf(error);
  return code === null ? null : EXPLANATIONS[code];
}
