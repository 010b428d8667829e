/**
 * Bindings to OpenSSL 3: its functions, its constants and its error queue.
 *
 * @module
 */
import { cFunction } from "./libc.ts";

// Signatures that several functions share. The first parameter is always a pointer.
const RETURNS_INT = cFunction("i32", "pointer");
const RETURNS_VOID = cFunction("void", "pointer");
const RETURNS_POINTER = cFunction("pointer", "pointer");
const TAKES_STRING = cFunction("i32", "pointer", "buffer");
const TAKES_BUFFER_AND_INT = cFunction("i32", "pointer", "buffer", "i32");

/** The signature of the ALPN callback: connection, out, outlen, in, inlen, and user data. */
export const SELECT_PROTOCOL = cFunction("i32", "pointer", "pointer", "pointer", "pointer", "u32", "pointer");

/** The signature of a BIO's callback: BIO, operation, buffer, length, two arguments, result, and bytes processed. */
export const BIO_CALLBACK = cFunction("i64", "pointer", "i32", "pointer", "usize", "i32", "i64", "i32", "pointer");

/** The functions of OpenSSL 3 that the router calls. PostgreSQL's packages depend on that library too. */
export const LIBSSL_SYMBOLS = {
  TLS_method: cFunction("pointer"),
  SSL_CTX_new: RETURNS_POINTER,
  SSL_CTX_free: RETURNS_VOID,
  SSL_CTX_ctrl: cFunction("i64", "pointer", "i32", "i64", "buffer"),
  SSL_CTX_set_options: cFunction("u64", "pointer", "u64"),
  SSL_CTX_set_num_tickets: cFunction("i32", "pointer", "usize"),
  SSL_CTX_set_verify: cFunction("void", "pointer", "i32", "pointer"),
  SSL_CTX_use_certificate_chain_file: TAKES_STRING,
  SSL_CTX_use_PrivateKey_file: TAKES_BUFFER_AND_INT,
  SSL_CTX_load_verify_file: TAKES_STRING,
  SSL_CTX_set_cipher_list: TAKES_STRING,
  SSL_CTX_set_ciphersuites: TAKES_STRING,
  SSL_CTX_set_alpn_select_cb: cFunction("void", "pointer", "function", "pointer"),
  BIO_s_mem: cFunction("pointer"),
  BIO_new: RETURNS_POINTER,
  BIO_write: TAKES_BUFFER_AND_INT,
  BIO_number_read: cFunction("u64", "pointer"),
  BIO_set_callback_ex: cFunction("void", "pointer", "function"),
  BIO_set_flags: cFunction("void", "pointer", "i32"),
  SSL_get_rbio: RETURNS_POINTER,
  SSL_set0_rbio: cFunction("void", "pointer", "pointer"),
  SSL_set_rfd: cFunction("i32", "pointer", "i32"),
  SSL_new: RETURNS_POINTER,
  SSL_free: RETURNS_VOID,
  SSL_set_fd: cFunction("i32", "pointer", "i32"),
  SSL_set1_host: TAKES_STRING,
  SSL_set_accept_state: RETURNS_VOID,
  SSL_set_connect_state: RETURNS_VOID,
  SSL_do_handshake: RETURNS_INT,
  SSL_shutdown: RETURNS_INT,
  SSL_is_server: RETURNS_INT,
  SSL_read: TAKES_BUFFER_AND_INT,
  SSL_write: TAKES_BUFFER_AND_INT,
  SSL_get_error: cFunction("i32", "pointer", "i32"),
  SSL_get_certificate: RETURNS_POINTER,
  SSL_get0_peer_certificate: RETURNS_POINTER,
  X509_get_signature_info: cFunction("i32", "pointer", "buffer", "pointer", "pointer", "pointer"),
  X509_digest: cFunction("i32", "pointer", "pointer", "buffer", "buffer"),
  OBJ_nid2sn: cFunction("pointer", "i32"),
  EVP_get_digestbyname: RETURNS_POINTER,
  ERR_get_error: cFunction("u64"),
  ERR_reason_error_string: cFunction("pointer", "u64"),
  ERR_clear_error: cFunction("void"),
} as const;

export type Libssl = Deno.DynamicLibrary<typeof LIBSSL_SYMBOLS>["symbols"];

const SSL_MODE_ENABLE_PARTIAL_WRITE = 0x01n;
const SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER = 0x02n;
const SSL_MODE_RELEASE_BUFFERS = 0x10n;
const SSL_OP_IGNORE_UNEXPECTED_EOF = 1n << 7n;
const SSL_OP_NO_TICKET = 1n << 14n;
const SSL_OP_NO_RENEGOTIATION = 1n << 30n;

/** OpenSSL's constants, with their names in the C headers. */
export const OPENSSL = {
  controlMode: 33, // SSL_CTRL_MODE
  controlCacheMode: 44, // SSL_CTRL_SET_SESS_CACHE_MODE
  controlClearMode: 78, // SSL_CTRL_CLEAR_MODE
  controlGroups: 92, // SSL_CTRL_SET_GROUPS_LIST
  controlMinVersion: 123, // SSL_CTRL_SET_MIN_PROTO_VERSION
  controlMaxVersion: 124, // SSL_CTRL_SET_MAX_PROTO_VERSION
  autoRetry: 0x04n, // SSL_MODE_AUTO_RETRY
  preferServerCiphers: 1n << 22n, // SSL_OP_CIPHER_SERVER_PREFERENCE
  /** By the names that PostgreSQL's parameters have for them. An empty name is no limit. */
  versions: new Map([["", 0n], ["tlsv1", 0x301n], ["tlsv1.1", 0x302n], ["tlsv1.2", 0x303n], ["tlsv1.3", 0x304n]]),
  alpnAccepted: 0, // SSL_TLSEXT_ERR_OK
  alpnRefused: 2, // SSL_TLSEXT_ERR_ALERT_FATAL
  /** Partial writes, from a buffer that may move; no buffers for an idle connection. */
  modes: SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER | SSL_MODE_RELEASE_BUFFERS,
  /** Treat EOF without close_notify as a normal end; no session tickets; no renegotiation. */
  options: SSL_OP_IGNORE_UNEXPECTED_EOF | SSL_OP_NO_TICKET | SSL_OP_NO_RENEGOTIATION,
  beforeRead: 0x02, // BIO_CB_READ
  retryRead: 0x09, // BIO_FLAGS_READ | BIO_FLAGS_SHOULD_RETRY
  pem: 1, // SSL_FILETYPE_PEM
  verifyPeer: 1, // SSL_VERIFY_PEER
  wantRead: 2, // SSL_ERROR_WANT_READ
  wantWrite: 3, // SSL_ERROR_WANT_WRITE
  zeroReturn: 6, // SSL_ERROR_ZERO_RETURN
  md5: 4, // NID_md5
  sha1: 64, // NID_sha1
  sha256: 672, // NID_sha256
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
