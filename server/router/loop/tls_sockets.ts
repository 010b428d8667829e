import { present } from "../../../base/mod.ts";
import { isOn } from "../scripts/database_facts.ts";
import { type RawText, rawTextOf } from "../wire/framing.ts";
import { ALPN_PROTOCOL } from "../wire/startup.ts";
import type { Sockets } from "./sockets.ts";

const MAX_HASH_BYTES = 64;
const OF_POINTER = { parameters: ["pointer"], result: "i32" } as const;
const FREE = { parameters: ["pointer"], result: "void" } as const;
const GET = { parameters: ["pointer"], result: "pointer" } as const;
const SET_TEXT = { parameters: ["pointer", "buffer"], result: "i32" } as const;
const TRANSFER = {
  parameters: ["pointer", "buffer", "i32"],
  result: "i32",
} as const;

/** The paths of PostgreSQL's certificate, key and certificate authority. */
export interface RouterCertificates {
  readonly cert: string;
  readonly key: string;
  readonly ca: string;
}

/** Sockets of which some have TLS. Their `receive` and `send` then carry the clear text. */
export interface TlsSockets extends Sockets {
  /** Loads certificates and `ssl_…` parameters for later connections. It throws if OpenSSL is missing or refuses them. */
  configure(files: RouterCertificates, parameters: TlsParameters): void;
  hasCertificates(): boolean;
  /** Puts TLS on a socket: as its server, which has read the client's first bytes, or as the client of a server with this name. */
  startTls(fd: number, peer: Uint8Array | string): void;
  /** Continues the handshake, and says what it waits for. It throws if that has failed. */
  handshake(fd: number): "readable" | "writable" | "done";
  /** The hash of the TLS server's certificate for channel binding; empty if its algorithm has none (RFC 5929), null without TLS. */
  certificateHash(fd: number): RawText | null;
  /** Call it when a socket is closed. */
  forget(fd: number): void;
  close(): void;
}

type TlsParameters = Readonly<Record<string, string>>;

interface TlsState {
  selectProtocol: Deno.UnsafeCallback<typeof SELECT_PROTOCOL> | null;
  libssl: Libssl | null;
  contexts: Readonly<Record<"server" | "client", Deno.PointerValue>> | null;
  /** By file descriptor. */
  readonly connections: Deno.PointerValue[];
}

function createContext({ symbols: ssl }: Libssl): Deno.PointerValue {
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
function applyParameters(
  { symbols: ssl }: Libssl,
  context: Deno.PointerValue,
  {
    ssl_min_protocol_version: min = "TLSv1.2",
    ssl_max_protocol_version: max = "",
    ssl_ciphers: ciphers = "HIGH:MEDIUM:+3DES:!aNULL",
    ssl_tls13_ciphers: suites = "",
    ssl_prefer_server_ciphers: prefers = "on",
    ssl_ecdh_curve: curve,
    ssl_groups: groups = curve,
  }: TlsParameters,
): boolean {
  const limit = (control: number, name: string): boolean =>
    ssl.SSL_CTX_ctrl(
      context,
      control,
      OPENSSL.versions.get(name.toLowerCase()) ?? -1n,
      null,
    ) === 1n;
  if (isOn(prefers)) {
    ssl.SSL_CTX_set_options(context, OPENSSL.preferServerCiphers);
  }
  return limit(OPENSSL.controlMinVersion, min) &&
    limit(OPENSSL.controlMaxVersion, max) &&
    ssl.SSL_CTX_set_cipher_list(context, cString(ciphers)) === 1 &&
    (!suites || ssl.SSL_CTX_set_ciphersuites(context, cString(suites)) === 1) &&
    (!groups ||
      ssl.SSL_CTX_ctrl(context, OPENSSL.controlGroups, 0n, cString(groups)) ===
        1n);
}

const SELECT_PROTOCOL = {
  parameters: ["pointer", "pointer", "pointer", "pointer", "u32", "pointer"],
  result: "i32",
} as const;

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
  const at = rawTextOf(new Uint8Array(memory(offer, offerSize))).indexOf(
    ALPN_PROTOCOL,
  );
  if (at < 0) return OPENSSL.alpnRefused;
  new BigUint64Array(memory(chosen, 8))[0] = Deno.UnsafePointer.value(offer) +
    BigInt(at);
  new Uint8Array(memory(chosenSize, 1))[0] = ALPN_PROTOCOL.length;
  return 0;
}

/** As a client the router shows no certificate: a rule could take it for that of the session's role. */
function configure(
  tls: TlsState,
  files: RouterCertificates,
  parameters: TlsParameters,
): void {
  const library = tls.libssl ??= openLibssl();
  const ssl = library.symbols;
  const [server, client] = [createContext(library), createContext(library)];
  ssl.SSL_CTX_set_verify(client, OPENSSL.verifyPeer, null);
  tls.selectProtocol ??= new Deno.UnsafeCallback(
    SELECT_PROTOCOL,
    selectProtocol,
  );
  ssl.SSL_CTX_set_alpn_select_cb(server, tls.selectProtocol.pointer, null);
  const isLoaded = applyParameters(library, server, parameters) &&
    applyParameters(library, client, parameters) &&
    ssl.SSL_CTX_use_certificate_chain_file(server, cString(files.cert)) === 1 &&
    ssl.SSL_CTX_use_PrivateKey_file(server, cString(files.key), OPENSSL.pem) ===
      1 &&
    ssl.SSL_CTX_load_verify_file(client, cString(files.ca)) === 1;
  const unused = isLoaded ? tls.contexts : { server, client };
  if (isLoaded) tls.contexts = { server, client };
  // A connection keeps its context alive.
  Object.values(unused ?? {}).forEach((one) => ssl.SSL_CTX_free(one));
  if (!isLoaded) throw new Error(takeOpensslError(library));
}

function certificateHash(
  { symbols: ssl }: Libssl,
  connection: Deno.PointerValue,
): RawText {
  const certificate = ssl.SSL_is_server(connection) === 1
    ? ssl.SSL_get_certificate(connection)
    : ssl.SSL_get0_peer_certificate(connection);
  const [signedWith, size] = [new Int32Array(1), new Uint32Array(1)];
  ssl.X509_get_signature_info(certificate, signedWith, null, null, null);
  const [own = 0] = signedWith;
  const isWeak = own === OPENSSL.md5 || own === OPENSSL.sha1;
  const digest = ssl.EVP_get_digestbyname(
    ssl.OBJ_nid2sn(isWeak ? OPENSSL.sha256 : own),
  );
  const hash = new Uint8Array(MAX_HASH_BYTES);
  if (digest !== null) ssl.X509_digest(certificate, digest, hash, size);
  ssl.ERR_clear_error();
  return rawTextOf(hash, 0, size[0] ?? 0);
}

/** Translates a failed read or write to the results of {@linkcode Sockets}. */
function failureOf(
  { symbols: ssl }: Libssl,
  connection: Deno.PointerValue,
  result: number,
): 0 | -1 | -2 {
  const code = ssl.SSL_get_error(connection, result);
  if (code === OPENSSL.wantRead || code === OPENSSL.wantWrite) return -1;
  ssl.ERR_clear_error();
  return code === OPENSSL.zeroReturn ? 0 : -2;
}

function sendRecords(
  library: Libssl,
  connection: Deno.PointerValue,
  buffer: Uint8Array,
  size: number,
): number {
  for (let sent = 0; sent < size;) {
    const rest = sent === 0 ? buffer : buffer.subarray(sent);
    const wrote = library.symbols.SSL_write(connection, rest, size - sent);
    if (wrote <= 0) {
      return failureOf(library, connection, wrote) === -1 ? sent : -2;
    }
    sent += wrote;
  }
  return size;
}

function handshake(
  library: Libssl,
  connection: Deno.PointerValue,
): "readable" | "writable" | "done" {
  const result = library.symbols.SSL_do_handshake(connection);
  if (result === 1) return "done";
  const code = library.symbols.SSL_get_error(connection, result);
  if (code === OPENSSL.wantRead) return "readable";
  if (code === OPENSSL.wantWrite) return "writable";
  throw new Error(`TLS has failed: ${takeOpensslError(library)}`);
}

/**
 * Adds TLS to a thread's sockets. OpenSSL reads one record at a time, and a receive buffer takes a whole one. So no
 * data waits where epoll does not see it.
 */
export function withTls(plain: Sockets): TlsSockets {
  const tls: TlsState = {
    selectProtocol: null,
    libssl: null,
    contexts: null,
    connections: [],
  };
  const { connections } = tls;
  const library = (): Libssl => present(tls.libssl, "OpenSSL");
  return {
    ...plain,
    configure: (files, parameters) => configure(tls, files, parameters),
    hasCertificates: () => tls.contexts !== null,
    startTls(fd, peer): void {
      const ssl = library().symbols;
      const role = typeof peer === "string" ? "client" : "server";
      const connection = ssl.SSL_new(present(tls.contexts, "a context")[role]);
      if (connection === null) throw new Error(takeOpensslError(library()));
      connections[fd] = connection;
      ssl.SSL_set_fd(connection, fd);
      if (typeof peer === "string") {
        if (ssl.SSL_set1_host(connection, cString(peer)) !== 1) {
          throw new Error(takeOpensslError(library()));
        }
        return ssl.SSL_set_connect_state(connection);
      }
      ssl.SSL_set_accept_state(connection);
      const read = ssl.BIO_new(ssl.BIO_s_mem());
      ssl.BIO_write(read, peer, peer.length);
      ssl.SSL_set0_rbio(connection, read);
      handshake(library(), connection);
      ssl.SSL_set_rfd(connection, fd);
    },
    handshake: (fd) => handshake(library(), present(connections[fd], "TLS")),
    certificateHash: (fd) =>
      connections[fd] ? certificateHash(library(), connections[fd]) : null,
    receive(fd, buffer): number {
      const connection = connections[fd];
      if (!connection) return plain.receive(fd, buffer);
      const got = library().symbols.SSL_read(connection, buffer, buffer.length);
      return got > 0 ? got : failureOf(library(), connection, got);
    },
    send: (fd, buffer, size) =>
      connections[fd]
        ? sendRecords(library(), connections[fd], buffer, size)
        : plain.send(fd, buffer, size),
    endWriting(fd): void {
      if (connections[fd]) {
        library().symbols.SSL_shutdown(connections[fd]);
        library().symbols.ERR_clear_error();
      }
      plain.endWriting(fd);
    },
    forget(fd): void {
      if (!connections[fd]) return;
      library().symbols.SSL_free(connections[fd]);
      connections[fd] = null;
    },
    // The library stays loaded: OpenSSL has registered a function for the end of this thread.
    close(): void {
      Object.values(tls.contexts ?? {}).forEach((one) =>
        library().symbols.SSL_CTX_free(one)
      );
      tls.selectProtocol?.close();
    },
  };
}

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
type Libssl = Deno.DynamicLibrary<typeof LIBSSL_SYMBOLS>;

/** OpenSSL's constants. */
const OPENSSL = {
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
function openLibssl(): Libssl {
  return Deno.dlopen("libssl.so.3", LIBSSL_SYMBOLS);
}

/** Returns and clears OpenSSL's reason for this thread's last failure. */
function takeOpensslError({ symbols: ssl }: Libssl): string {
  const reason = ssl.ERR_reason_error_string(ssl.ERR_get_error());
  ssl.ERR_clear_error();
  return reason === null
    ? "the connection was lost"
    : Deno.UnsafePointerView.getCString(reason);
}
