/**
 * Bindings to OpenSSL 3: its functions, its constants and its error queue.
 *
 * @module
 */
import { cFunction } from "./libc.ts";

// Signatures that several functions share.
const OF_POINTER = cFunction("i32", "pointer");
const FREE = cFunction("void", "pointer");
const GET = cFunction("pointer", "pointer");
const SET_TEXT = cFunction("i32", "pointer", "buffer");
const TRANSFER = cFunction("i32", "pointer", "buffer", "i32");

export const SELECT_PROTOCOL = cFunction("i32", "pointer", "pointer", "pointer", "pointer", "u32", "pointer");

/** The functions of OpenSSL 3 that the router calls. PostgreSQL's packages depend on that library too. */
export const LIBSSL_SYMBOLS = {
  TLS_method: cFunction("pointer"),
  SSL_CTX_new: GET,
  SSL_CTX_free: FREE,
  SSL_CTX_ctrl: cFunction("i64", "pointer", "i32", "i64", "buffer"),
  SSL_CTX_set_options: cFunction("u64", "pointer", "u64"),
  SSL_CTX_set_num_tickets: cFunction("i32", "pointer", "usize"),
  SSL_CTX_set_verify: cFunction("void", "pointer", "i32", "pointer"),
  SSL_CTX_use_certificate_chain_file: SET_TEXT,
  SSL_CTX_use_PrivateKey_file: TRANSFER,
  SSL_CTX_load_verify_file: SET_TEXT,
  SSL_CTX_set_cipher_list: SET_TEXT,
  SSL_CTX_set_ciphersuites: SET_TEXT,
  SSL_CTX_set_alpn_select_cb: cFunction("void", "pointer", "function", "pointer"),
  BIO_s_mem: cFunction("pointer"),
  BIO_new: GET,
  BIO_write: TRANSFER,
  SSL_set0_rbio: cFunction("void", "pointer", "pointer"),
  SSL_set_rfd: cFunction("i32", "pointer", "i32"),
  SSL_new: GET,
  SSL_free: FREE,
  SSL_set_fd: cFunction("i32", "pointer", "i32"),
  SSL_set1_host: SET_TEXT,
  SSL_set_accept_state: FREE,
  SSL_set_connect_state: FREE,
  SSL_do_handshake: OF_POINTER,
  SSL_shutdown: OF_POINTER,
  SSL_is_server: OF_POINTER,
  SSL_read: TRANSFER,
  SSL_write: TRANSFER,
  SSL_get_error: cFunction("i32", "pointer", "i32"),
  SSL_get_certificate: GET,
  SSL_get0_peer_certificate: GET,
  X509_get_signature_info: cFunction("i32", "pointer", "buffer", "pointer", "pointer", "pointer"),
  X509_digest: cFunction("i32", "pointer", "pointer", "buffer", "buffer"),
  OBJ_nid2sn: cFunction("pointer", "i32"),
  EVP_get_digestbyname: GET,
  ERR_get_error: cFunction("u64"),
  ERR_reason_error_string: cFunction("pointer", "u64"),
  ERR_clear_error: cFunction("void"),
} as const;

export type Libssl = Deno.DynamicLibrary<typeof LIBSSL_SYMBOLS>["symbols"];

/** OpenSSL's constants. */
export const OPENSSL = {
  controlMode: 33,
  controlCacheMode: 44,
  controlGroups: 92,
  controlMinVersion: 123,
  controlMaxVersion: 124,
  preferServerCiphers: 1n << 22n,
  /** By the names that PostgreSQL's parameters have for them. An empty name is no limit. */
  versions: new Map([["", 0n], ["tlsv1", 0x301n], ["tlsv1.1", 0x302n], ["tlsv1.2", 0x303n], ["tlsv1.3", 0x304n]]),
  alpnRefused: 2,
  /** Partial writes, from a buffer that may move; no buffers for an idle connection. */
  modes: 0x01n | 0x02n | 0x10n,
  /** Treat EOF without close_notify as a normal end; no session tickets; no renegotiation. */
  options: 1n << 7n | 1n << 14n | 1n << 30n,
  pem: 1,
  verifyPeer: 1,
  wantRead: 2,
  wantWrite: 3,
  zeroReturn: 6,
  md5: 4,
  sha1: 64,
  sha256: 672,
} as const;

export function cString(text: string): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(`${text}\0`);
}

/** Returns and clears OpenSSL's reason for this thread's last failure. */
export function takeError(ssl: Libssl): string {
  const reason = ssl.ERR_reason_error_string(ssl.ERR_get_error());
  ssl.ERR_clear_error();
  return reason === null ? "the connection was lost" : Deno.UnsafePointerView.getCString(reason);
}
