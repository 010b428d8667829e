/**
 * Translates a failed TLS connection to a peer into advice for the operator. In the texts, "it" is the peer.
 *
 * @module
 */
import { type TlsErrorCode, tlsErrorCodeOf } from "../../../base/mod.ts";

const UNTRUSTED =
  "the peer's certificate is not signed by a CA that this node trusts; compare tls_ca (or the cluster secret, with auto_tls) on both nodes";
const REFUSED =
  "the peer rejected this node's certificate; compare tls_ca (or the cluster secret, with auto_tls) on both nodes";

const EXPLANATIONS: Readonly<Record<TlsErrorCode, string>> = {
  unknown_issuer: UNTRUSTED,
  ca_as_server: UNTRUSTED,
  expired: "the peer's certificate has expired; renew it",
  not_yet_valid: "the peer's certificate is not valid yet; compare the clocks of both nodes",
  wrong_name: "the peer's certificate does not match its address; reissue it for that address",
  wrong_purpose: "the peer's certificate is not valid for server authentication",
  invalid_certificate: "the peer's certificate is invalid",
  client_certificate_required: REFUSED,
  client_certificate_refused: REFUSED,
  closed: "the peer closed the connection during the TLS handshake; if this persists, compare tls_ca on both nodes",
  not_tls: "the peer does not use TLS; set tls_cert, tls_key and tls_ca on the peer, and restart it",
  unexpected_tls:
    "that port expects TLS, but TLS is not configured on this node; set it up with pgraft init --join, or set auto_tls in [raft]",
};

/** Explains a TLS error of `fetch` or a connection; null for any other error. */
export function describeTlsError(error: unknown): string | null {
  const code = tlsErrorCodeOf(error);
  return code === null ? null : EXPLANATIONS[code];
}
