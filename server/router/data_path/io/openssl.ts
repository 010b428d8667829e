/**
 * TLS on the router's sockets, through OpenSSL 3. The router is a TLS server to its clients and a TLS client to
 * PostgreSQL, and applies PostgreSQL's `ssl_…` parameters in both roles.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import type { RoutingTable } from "../route_table.ts";
import { isOn } from "../scripts/database_facts.ts";
import { ALPN_PROTOCOL } from "../wire/client_hello.ts";
import { cFunction, SOCKET_ERROR, WOULD_BLOCK } from "./libc.ts";

const MAX_HASH_BYTES = 64;

// Signatures that several functions share.
const OF_POINTER = cFunction("i32", "pointer");
const FREE = cFunction("void", "pointer");
const GET = cFunction("pointer", "pointer");
const SET_TEXT = cFunction("i32", "pointer", "buffer");
const TRANSFER = cFunction("i32", "pointer", "buffer", "i32");

const SELECT_PROTOCOL = cFunction("i32", "pointer", "pointer", "pointer", "pointer", "u32", "pointer");

/** The functions of OpenSSL 3 that the router calls. PostgreSQL's packages depend on that library too. */
const LIBSSL_SYMBOLS = {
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

/** OpenSSL's constants. */
const OPENSSL = {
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

/** The paths of PostgreSQL's certificate, key and certificate authority. */
export interface RouterCertificates {
  readonly cert: string;
  readonly key: string;
  readonly ca: string;
}

type Libssl = Deno.DynamicLibrary<typeof LIBSSL_SYMBOLS>["symbols"];

/** One thread's OpenSSL, with the contexts for the router's two roles. */
export class Openssl {
  /** The library is never unloaded: OpenSSL has registered a destructor that runs when this thread exits. */
  #ssl: Libssl | null = null;
  #selectProtocol: Deno.UnsafeCallback<typeof SELECT_PROTOCOL> | null = null;
  /** Null before the first certificates. */
  #contexts: Readonly<Record<"server" | "client", Deno.PointerValue>> | null = null;

  get hasCertificates(): boolean {
    return this.#contexts !== null;
  }

  /**
   * Loads certificates and `ssl_…` parameters for later connections. As a client the router shows no certificate: a
   * rule could take it for that of the session's role.
   *
   * @throws {Error} If OpenSSL is missing or refuses them.
   */
  configure(files: RouterCertificates, parameters: RoutingTable["tlsParameters"]): void {
    this.#ssl ??= Deno.dlopen("libssl.so.3", LIBSSL_SYMBOLS).symbols;
    const ssl = this.#ssl;
    const server = createContext(ssl);
    const client = createContext(ssl);
    ssl.SSL_CTX_set_verify(client, OPENSSL.verifyPeer, null);
    this.#selectProtocol ??= new Deno.UnsafeCallback(SELECT_PROTOCOL, selectProtocol);
    ssl.SSL_CTX_set_alpn_select_cb(server, this.#selectProtocol.pointer, null);

    const isLoaded = applyParameters(ssl, server, parameters) && applyParameters(ssl, client, parameters) &&
      ssl.SSL_CTX_use_certificate_chain_file(server, cString(files.cert)) === 1 &&
      ssl.SSL_CTX_use_PrivateKey_file(server, cString(files.key), OPENSSL.pem) === 1 &&
      ssl.SSL_CTX_load_verify_file(client, cString(files.ca)) === 1;
    if (!isLoaded) {
      ssl.SSL_CTX_free(server);
      ssl.SSL_CTX_free(client);
      throw new Error(takeError(ssl));
    }
    this.#freeContexts();
    this.#contexts = { server, client };
  }

  open(role: "server" | "client"): TlsConnection {
    return new TlsConnection(present(this.#ssl, "OpenSSL"), present(this.#contexts?.[role], "a context"));
  }

  close(): void {
    this.#freeContexts();
    this.#selectProtocol?.close();
  }

  /** Contexts are reference-counted, so open connections keep theirs. */
  #freeContexts(): void {
    if (!this.#ssl || !this.#contexts) return;
    this.#ssl.SSL_CTX_free(this.#contexts.server);
    this.#ssl.SSL_CTX_free(this.#contexts.client);
  }
}

/**
 * TLS on a socket. OpenSSL reads one record at a time, and a receive buffer takes a whole one. So no data waits where
 * epoll does not see it.
 */
export class TlsConnection {
  readonly #pointer: Deno.PointerValue;

  constructor(private readonly ssl: Libssl, context: Deno.PointerValue) {
    this.#pointer = ssl.SSL_new(context);
    if (this.#pointer === null) throw new Error(takeError(ssl));
  }

  /** Begins as the server of a client whose first bytes were read, or as the client of a server with this name. */
  begin(fd: number, peer: Uint8Array | string): void {
    const { ssl } = this;
    const connection = this.#pointer;
    ssl.SSL_set_fd(connection, fd);
    if (typeof peer === "string") {
      if (ssl.SSL_set1_host(connection, cString(peer)) !== 1) throw new Error(takeError(ssl));
      return ssl.SSL_set_connect_state(connection);
    }

    // The ClientHello has already been read, so feed it from memory, and then switch to the socket.
    ssl.SSL_set_accept_state(connection);
    const memoryBio = ssl.BIO_new(ssl.BIO_s_mem());
    ssl.BIO_write(memoryBio, peer, peer.length);
    ssl.SSL_set0_rbio(connection, memoryBio);
    this.handshake();
    ssl.SSL_set_rfd(connection, fd);
  }

  /** Continues the handshake, and says what it waits for; null when it is done. It throws if that has failed. */
  handshake(): "readable" | "writable" | null {
    const result = this.ssl.SSL_do_handshake(this.#pointer);
    if (result === 1) return null;
    const code = this.ssl.SSL_get_error(this.#pointer, result);
    if (code === OPENSSL.wantRead) return "readable";
    if (code === OPENSSL.wantWrite) return "writable";
    throw new Error(`TLS has failed: ${takeError(this.ssl)}`);
  }

  /** The hash of the TLS server's certificate; empty if its algorithm has none (RFC 5929). */
  certificateHash(): RawText {
    const { ssl } = this;
    const connection = this.#pointer;
    const certificate = ssl.SSL_is_server(connection) === 1
      ? ssl.SSL_get_certificate(connection)
      : ssl.SSL_get0_peer_certificate(connection);
    const signedWith = new Int32Array(1);
    ssl.X509_get_signature_info(certificate, signedWith, null, null, null);
    const [algorithm = 0] = signedWith;
    const isWeak = algorithm === OPENSSL.md5 || algorithm === OPENSSL.sha1;
    const digest = ssl.EVP_get_digestbyname(ssl.OBJ_nid2sn(isWeak ? OPENSSL.sha256 : algorithm));

    const size = new Uint32Array(1);
    const hash = new Uint8Array(MAX_HASH_BYTES);
    if (digest !== null) ssl.X509_digest(certificate, digest, hash, size);
    ssl.ERR_clear_error();
    return rawTextOf(hash, 0, size[0] ?? 0);
  }

  receive(buffer: Uint8Array): number {
    const size = this.ssl.SSL_read(this.#pointer, buffer, buffer.length);
    return size > 0 ? size : this.#failure(size);
  }

  send(bytes: Uint8Array, size: number): number {
    for (let sent = 0; sent < size;) {
      const wrote = this.ssl.SSL_write(this.#pointer, sent === 0 ? bytes : bytes.subarray(sent), size - sent);
      if (wrote <= 0) return this.#failure(wrote) === WOULD_BLOCK ? sent : SOCKET_ERROR;
      sent += wrote;
    }
    return size;
  }

  shutdown(): void {
    this.ssl.SSL_shutdown(this.#pointer);
    this.ssl.ERR_clear_error();
  }

  free(): void {
    this.ssl.SSL_free(this.#pointer);
  }

  /** Translates the result of a failed read or write to that of a plain socket. */
  #failure(result: number): number {
    const code = this.ssl.SSL_get_error(this.#pointer, result);
    if (code === OPENSSL.wantRead || code === OPENSSL.wantWrite) return WOULD_BLOCK;
    this.ssl.ERR_clear_error();
    return code === OPENSSL.zeroReturn ? 0 : SOCKET_ERROR;
  }
}

function createContext(ssl: Libssl): Deno.PointerValue {
  const context = ssl.SSL_CTX_new(ssl.TLS_method());
  ssl.SSL_CTX_ctrl(context, OPENSSL.controlMode, OPENSSL.modes, null);
  ssl.SSL_CTX_ctrl(context, OPENSSL.controlCacheMode, 0n, null);
  ssl.SSL_CTX_set_options(context, OPENSSL.options);
  ssl.SSL_CTX_set_num_tickets(context, 0n);
  return context;
}

function cString(text: string): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(`${text}\0`);
}

/** Applies PostgreSQL's parameters, with its defaults. Returns false if OpenSSL refuses one. */
function applyParameters(ssl: Libssl, context: Deno.PointerValue, {
  ssl_min_protocol_version: min = "TLSv1.2",
  ssl_max_protocol_version: max = "",
  ssl_ciphers: ciphers = "HIGH:MEDIUM:+3DES:!aNULL",
  ssl_tls13_ciphers: suites = "",
  ssl_prefer_server_ciphers: prefers = "on",
  ssl_ecdh_curve: curve,
  ssl_groups: groups = curve,
}: RoutingTable["tlsParameters"]): boolean {
  const setVersion = (control: number, name: string): boolean =>
    ssl.SSL_CTX_ctrl(context, control, OPENSSL.versions.get(name.toLowerCase()) ?? -1n, null) === 1n;
  if (isOn(prefers)) ssl.SSL_CTX_set_options(context, OPENSSL.preferServerCiphers);
  if (!setVersion(OPENSSL.controlMinVersion, min) || !setVersion(OPENSSL.controlMaxVersion, max)) return false;
  if (ssl.SSL_CTX_set_cipher_list(context, cString(ciphers)) !== 1) return false;
  if (suites && ssl.SSL_CTX_set_ciphersuites(context, cString(suites)) !== 1) return false;
  return !groups || ssl.SSL_CTX_ctrl(context, OPENSSL.controlGroups, 0n, cString(groups)) === 1n;
}

/** Chooses PostgreSQL's protocol from a client's ALPN list. */
function selectProtocol(
  _connection: Deno.PointerValue,
  chosen: Deno.PointerValue,
  chosenSize: Deno.PointerValue,
  offer: Deno.PointerValue,
  offerSize: number,
): number {
  if (!chosen || !chosenSize || !offer) return OPENSSL.alpnRefused;
  const memory = Deno.UnsafePointerView.getArrayBuffer;
  const offset = rawTextOf(new Uint8Array(memory(offer, offerSize))).indexOf(ALPN_PROTOCOL);
  if (offset < 0) return OPENSSL.alpnRefused;
  new BigUint64Array(memory(chosen, 8))[0] = Deno.UnsafePointer.value(offer) + BigInt(offset);
  new Uint8Array(memory(chosenSize, 1))[0] = ALPN_PROTOCOL.length;
  return 0;
}

/** Returns and clears OpenSSL's reason for this thread's last failure. */
function takeError(ssl: Libssl): string {
  const reason = ssl.ERR_reason_error_string(ssl.ERR_get_error());
  ssl.ERR_clear_error();
  return reason === null ? "the connection was lost" : Deno.UnsafePointerView.getCString(reason);
}
