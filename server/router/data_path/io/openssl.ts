/**
 * TLS on the router's sockets, through OpenSSL 3. The router is a TLS server to its clients and a TLS client to
 * PostgreSQL, and applies PostgreSQL's `ssl_…` parameters in both roles.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { rawTextOf } from "../../../../pg/protocol/mod.ts";
import type { RoutingTable } from "../route_table.ts";
import { isOn } from "../scripts/database_facts.ts";
import { ALPN_PROTOCOL } from "../wire/client_hello.ts";
import { cString, type Libssl, LIBSSL_SYMBOLS, OPENSSL, SELECT_PROTOCOL, takeError } from "./libssl.ts";
import { ReadLimit, TlsConnection } from "./tls_connection.ts";

/**
 * The key exchange groups if no parameter names any. OpenSSL refuses a list with a group that it lacks, so the first
 * list that it accepts applies, or else its own default.
 */
const DEFAULT_GROUPS = {
  /** What PostgreSQL 18 accepts, and the post-quantum group of OpenSSL 3.5. P-384 would cost several times as much. */
  server: ["X25519MLKEM768:X25519:prime256v1", "X25519:prime256v1"],
  /** Every version accepts the first group, which saves a HelloRetryRequest. A server's own file may require others. */
  client: ["prime256v1:X25519:secp384r1:secp521r1:X448"],
};

/** The paths of PostgreSQL's certificate, key and certificate authority. */
export interface RouterCertificates {
  readonly cert: string;
  readonly key: string;
  readonly ca: string;
}

/** One thread's OpenSSL, with the contexts for the router's two roles. */
export class Openssl {
  /** The library is never unloaded: OpenSSL has registered a destructor that runs when this thread exits. */
  #ssl: Libssl | null = null;
  #selectProtocol: Deno.UnsafeCallback<typeof SELECT_PROTOCOL> | null = null;
  #readLimit: ReadLimit | null = null;
  /** Null before the first certificates. */
  #contexts: Readonly<Record<"server" | "client", Deno.PointerValue>> | null = null;
  /** The context of the self-test's client; null before its first handshake. */
  #unverifiedContext: Deno.PointerValue = null;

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
    const ssl = this.#load();
    const server = createContext(ssl, DEFAULT_GROUPS.server);
    const client = createContext(ssl, DEFAULT_GROUPS.client);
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

  /** Offers no TLS to later connections. */
  unloadCertificates(): void {
    this.#freeContexts();
    this.#contexts = null;
  }

  /** Creates a connection, which the caller must free. Requires `hasCertificates`. */
  open(role: "server" | "client"): TlsConnection {
    const ssl = present(this.#ssl, "OpenSSL");
    this.#readLimit ??= new ReadLimit(ssl);
    return new TlsConnection(ssl, present(this.#contexts?.[role], "a context"), this.#readLimit);
  }

  /**
   * Creates a client's connection that verifies nothing, and otherwise has OpenSSL's defaults, as in libpq with
   * `sslmode=require`. The caller must free it.
   *
   * @throws {Error} If OpenSSL is missing.
   */
  openUnverified(): TlsConnection {
    const ssl = this.#load();
    this.#readLimit ??= new ReadLimit(ssl);
    this.#unverifiedContext ??= createContext(ssl, []);
    return new TlsConnection(ssl, this.#unverifiedContext, this.#readLimit);
  }

  isInstalled(): boolean {
    try {
      this.#load();
      return true;
    } catch {
      // Whatever keeps the library from loading, the result is the same as without it.
      return false;
    }
  }

  #load(): Libssl {
    return this.#ssl ??= Deno.dlopen("libssl.so.3", LIBSSL_SYMBOLS).symbols;
  }

  /** All connections must have been freed. */
  close(): void {
    this.#freeContexts();
    this.#ssl?.SSL_CTX_free(this.#unverifiedContext);
    this.#selectProtocol?.close();
    this.#readLimit?.callback.close();
  }

  /** Contexts are reference-counted, so open connections keep theirs. */
  #freeContexts(): void {
    if (!this.#ssl || !this.#contexts) return;
    this.#ssl.SSL_CTX_free(this.#contexts.server);
    this.#ssl.SSL_CTX_free(this.#contexts.client);
  }
}

/** Creates a context without session resumption, which PostgreSQL does not support either. */
function createContext(ssl: Libssl, groupLists: readonly string[]): Deno.PointerValue {
  const context = ssl.SSL_CTX_new(ssl.TLS_method());
  ssl.SSL_CTX_ctrl(context, OPENSSL.controlMode, OPENSSL.modes, null);
  // By default a read consumes records without data, such as KeyUpdate messages, for as long as any arrive.
  ssl.SSL_CTX_ctrl(context, OPENSSL.controlClearMode, OPENSSL.autoRetry, null);
  ssl.SSL_CTX_ctrl(context, OPENSSL.controlCacheMode, 0n, null);
  ssl.SSL_CTX_set_options(context, OPENSSL.options);
  ssl.SSL_CTX_set_num_tickets(context, 0n);
  for (const groups of groupLists) {
    if (ssl.SSL_CTX_ctrl(context, OPENSSL.controlGroups, 0n, cString(groups)) === 1n) break;
    ssl.ERR_clear_error();
  }
  return context;
}

/** Applies PostgreSQL's parameters, with its defaults. Returns false if OpenSSL refuses one. */
function applyParameters(ssl: Libssl, context: Deno.PointerValue, parameters: RoutingTable["tlsParameters"]): boolean {
  const min = parameters.ssl_min_protocol_version ?? "TLSv1.2";
  const max = parameters.ssl_max_protocol_version ?? "";
  const ciphers = parameters.ssl_ciphers ?? "HIGH:MEDIUM:+3DES:!aNULL";
  const suites = parameters.ssl_tls13_ciphers;
  const prefersServerCiphers = parameters.ssl_prefer_server_ciphers ?? "on";
  // PostgreSQL 18 renamed ssl_ecdh_curve to ssl_groups.
  const groups = parameters.ssl_groups ?? parameters.ssl_ecdh_curve;

  const setVersion = (control: number, name: string): boolean => {
    const version = OPENSSL.versions.get(name.toLowerCase());
    return version !== undefined && ssl.SSL_CTX_ctrl(context, control, version, null) === 1n;
  };
  if (isOn(prefersServerCiphers)) ssl.SSL_CTX_set_options(context, OPENSSL.preferServerCiphers);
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
  // Fill the two output parameters. OpenSSL allows the chosen name to point into the client's list.
  new BigUint64Array(memory(chosen, 8))[0] = Deno.UnsafePointer.value(offer) + BigInt(offset);
  new Uint8Array(memory(chosenSize, 1))[0] = ALPN_PROTOCOL.length;
  return OPENSSL.alpnAccepted;
}
