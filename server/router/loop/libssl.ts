const OF_POINTER = { parameters: ["pointer"], result: "i32" } as const;
const FREE = { parameters: ["pointer"], result: "void" } as const;
const GET = { parameters: ["pointer"], result: "pointer" } as const;
const SET_TEXT = { parameters: ["pointer", "buffer"], result: "i32" } as const;
const TRANSFER = {
  parameters: ["pointer", "buffer", "i32"],
  result: "i32",
} as const;

/** The functions of OpenSSL 3 that the router calls. PostgreSQL's packages depend on that library too. */
const LIBSSL_SYMBOLS = {
  TLS_method: { parameters: [], result: "pointer" },
  SSL_CTX_new: GET,
  SSL_CTX_free: FREE,
  SSL_CTX_ctrl: {
    parameters: ["pointer", "i32", "i64", "buffer"],
    result: "i64",
  },
  SSL_CTX_set_options: { parameters: ["pointer", "u64"], result: "u64" },
  SSL_CTX_set_num_tickets: { parameters: ["pointer", "usize"], result: "i32" },
  SSL_CTX_set_verify: {
    parameters: ["pointer", "i32", "pointer"],
    result: "void",
  },
  SSL_CTX_use_certificate_chain_file: {
    parameters: ["pointer", "buffer"],
    result: "i32",
  },
  SSL_CTX_use_PrivateKey_file: TRANSFER,
  SSL_CTX_load_verify_file: {
    parameters: ["pointer", "buffer"],
    result: "i32",
  },
  SSL_CTX_set_cipher_list: SET_TEXT,
  SSL_CTX_set_ciphersuites: SET_TEXT,
  SSL_CTX_set_alpn_select_cb: {
    parameters: ["pointer", "function", "pointer"],
    result: "void",
  },
  BIO_s_mem: { parameters: [], result: "pointer" },
  BIO_new: GET,
  BIO_write: TRANSFER,
  SSL_set0_rbio: { parameters: ["pointer", "pointer"], result: "void" },
  SSL_set_rfd: { parameters: ["pointer", "i32"], result: "i32" },
  SSL_new: GET,
  SSL_free: FREE,
  SSL_set_fd: { parameters: ["pointer", "i32"], result: "i32" },
  SSL_set1_host: { parameters: ["pointer", "buffer"], result: "i32" },
  SSL_set_accept_state: FREE,
  SSL_set_connect_state: FREE,
  SSL_do_handshake: OF_POINTER,
  SSL_shutdown: OF_POINTER,
  SSL_is_server: OF_POINTER,
  SSL_read: TRANSFER,
  SSL_write: TRANSFER,
  SSL_get_error: { parameters: ["pointer", "i32"], result: "i32" },
  SSL_get_certificate: GET,
  SSL_get0_peer_certificate: GET,
  X509_get_signature_info: {
    parameters: ["pointer", "buffer", "pointer", "pointer", "pointer"],
    result: "i32",
  },
  X509_digest: {
    parameters: ["pointer", "pointer", "buffer", "buffer"],
    result: "i32",
  },
  OBJ_nid2sn: { parameters: ["i32"], result: "pointer" },
  EVP_get_digestbyname: GET,
  ERR_get_error: { parameters: [], result: "u64" },
  ERR_reason_error_string: { parameters: ["u64"], result: "pointer" },
  ERR_clear_error: { parameters: [], result: "void" },
} as const;

/** OpenSSL, opened by one thread and used by that thread. */
export type Libssl = Deno.DynamicLibrary<typeof LIBSSL_SYMBOLS>;

/** OpenSSL's constants. */
export const OPENSSL = {
  controlMode: 33,
  controlCacheMode: 44,
  controlGroups: 92,
  controlMinVersion: 123,
  controlMaxVersion: 124,
  preferServerCiphers: 1n << 22n,
  /** By the names that PostgreSQL's parameters have for them. An empty name is no limit. */
  versions: new Map([["", 0n], ["tlsv1", 0x301n], ["tlsv1.1", 0x302n], [
    "tlsv1.2",
    0x303n,
  ], ["tlsv1.3", 0x304n]]),
  alpnRefused: 2,
  /** Partial writes, from a buffer that may move; no buffers for an idle connection. */
  modes: 0x01n | 0x02n | 0x10n,
  /** An end without close_notify is an end; no tickets; no renegotiation. */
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

/**
 * Opens OpenSSL.
 *
 * @throws {Error} If it is not installed.
 */
export function openLibssl(): Libssl {
  return Deno.dlopen("libssl.so.3", LIBSSL_SYMBOLS);
}

/** Returns and clears OpenSSL's reason for this thread's last failure. */
export function takeOpensslError({ symbols: ssl }: Libssl): string {
  const reason = ssl.ERR_reason_error_string(ssl.ERR_get_error());
  ssl.ERR_clear_error();
  return reason === null
    ? "the connection was lost"
    : Deno.UnsafePointerView.getCString(reason);
}
