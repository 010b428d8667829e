/**
 * One TLS connection on a non-blocking socket. Its reads and writes return the same codes as those of a plain socket.
 *
 * @module
 */
import { type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import { SOCKET_ERROR, WOULD_BLOCK } from "./libc.ts";
import { BIO_CALLBACK, cString, type Libssl, OPENSSL, takeError } from "./libssl.ts";

const MAX_HASH_BYTES = 64;
/** A record takes two reads, and an honest client's flight of handshake messages has a few records. */
const MAX_READS_PER_CALL = 200;

/**
 * Makes a call into OpenSSL return after a number of reads, as if no more input had arrived. OpenSSL otherwise reads on
 * until it has a whole handshake message, and a ClientHello may come in 130,000 records. A thread needs only one.
 */
export class ReadLimit {
  readonly callback: Deno.UnsafeCallback<typeof BIO_CALLBACK>;
  #reads = 0;

  constructor(ssl: Libssl) {
    this.callback = new Deno.UnsafeCallback(
      BIO_CALLBACK,
      (bio, operation, _buffer, _length, _first, _second, result) => {
        if (operation !== OPENSSL.beforeRead) return BigInt(result);
        this.#reads += 1;
        if (this.#reads <= MAX_READS_PER_CALL) return BigInt(result);
        ssl.BIO_set_flags(bio, OPENSSL.retryRead);
        return -1n;
      },
    );
  }

  beginCall(): void {
    this.#reads = 0;
  }
}

/**
 * TLS on a socket. OpenSSL reads one record at a time, and a receive buffer takes a whole one. So no data waits where
 * epoll does not see it.
 */
export class TlsConnection {
  readonly #pointer: Deno.PointerValue;

  constructor(private readonly ssl: Libssl, context: Deno.PointerValue, private readonly readLimit: ReadLimit) {
    this.#pointer = ssl.SSL_new(context);
    if (this.#pointer === null) throw new Error(takeError(ssl));
  }

  /** Begins the handshake with a server, whose certificate must have this name if there is one. */
  beginAsClient(fd: number, serverName: string | null): void {
    const { ssl } = this;
    ssl.SSL_set_fd(this.#pointer, fd);
    if (serverName !== null && ssl.SSL_set1_host(this.#pointer, cString(serverName)) !== 1) {
      throw new Error(takeError(ssl));
    }
    ssl.SSL_set_connect_state(this.#pointer);
  }

  /** Begins the handshake with a client. Its reads are limited until {@linkcode endReadLimit}. */
  beginAsServer(fd: number, clientHello: Uint8Array): void {
    const { ssl } = this;
    const connection = this.#pointer;
    ssl.SSL_set_fd(connection, fd);

    // The ClientHello has already been read, so feed it from memory, and then switch to the socket.
    ssl.SSL_set_accept_state(connection);
    const memoryBio = ssl.BIO_new(ssl.BIO_s_mem());
    ssl.BIO_write(memoryBio, clientHello, clientHello.length);
    ssl.BIO_set_callback_ex(memoryBio, this.readLimit.callback.pointer);
    // The connection takes ownership of the BIO, and frees it when SSL_set_rfd replaces it.
    ssl.SSL_set0_rbio(connection, memoryBio);
    this.handshake();
    ssl.SSL_set_rfd(connection, fd);
    ssl.BIO_set_callback_ex(ssl.SSL_get_rbio(connection), this.readLimit.callback.pointer);
  }

  /** Call it once the client has logged in, because the limit costs a callback for each read and write. */
  endReadLimit(): void {
    this.ssl.BIO_set_callback_ex(this.ssl.SSL_get_rbio(this.#pointer), null);
  }

  /** Continues the handshake, and says what it waits for. Throws if it has failed. */
  handshake(): "readable" | "writable" | "done" {
    this.readLimit.beginCall();
    const result = this.ssl.SSL_do_handshake(this.#pointer);
    if (result === 1) return "done";
    const code = this.ssl.SSL_get_error(this.#pointer, result);
    if (code === OPENSSL.wantRead) return "readable";
    if (code === OPENSSL.wantWrite) return "writable";
    throw new Error(`TLS error: ${takeError(this.ssl)}`);
  }

  /** The hash of the TLS server's certificate; empty if its algorithm has none (RFC 5929). */
  certificateHash(): RawText {
    const { ssl } = this;
    const connection = this.#pointer;
    const certificate = ssl.SSL_is_server(connection) === 1
      ? ssl.SSL_get_certificate(connection)
      : ssl.SSL_get0_peer_certificate(connection);
    // If one of these calls fails, its output stays zero, and the result is empty.
    const signedWith = new Int32Array(1);
    ssl.X509_get_signature_info(certificate, signedWith, null, null, null);
    const [algorithm = 0] = signedWith;
    // RFC 5929 uses the hash function of the signature, but replaces MD5 and SHA-1 with SHA-256.
    const isWeak = algorithm === OPENSSL.md5 || algorithm === OPENSSL.sha1;
    const digest = ssl.EVP_get_digestbyname(ssl.OBJ_nid2sn(isWeak ? OPENSSL.sha256 : algorithm));

    const size = new Uint32Array(1);
    const hash = new Uint8Array(MAX_HASH_BYTES);
    if (digest !== null) ssl.X509_digest(certificate, digest, hash, size);
    ssl.ERR_clear_error();
    return rawTextOf(hash, 0, size[0] ?? 0);
  }

  /** How many bytes OpenSSL has read from the socket, including records without data. */
  bytesReceived(): number {
    return Number(this.ssl.BIO_number_read(this.ssl.SSL_get_rbio(this.#pointer)));
  }

  /** Returns the bytes read: 0 at the end of the stream, or {@linkcode WOULD_BLOCK} or {@linkcode SOCKET_ERROR}. */
  receive(buffer: Uint8Array): number {
    this.readLimit.beginCall();
    const size = this.ssl.SSL_read(this.#pointer, buffer, buffer.length);
    return size > 0 ? size : this.#failure(size);
  }

  /** Returns the bytes written, or {@linkcode SOCKET_ERROR}. After a short write, the next must pass the rest. */
  send(bytes: Uint8Array, size: number): number {
    for (let sent = 0; sent < size;) {
      const wrote = this.ssl.SSL_write(this.#pointer, sent === 0 ? bytes : bytes.subarray(sent), size - sent);
      if (wrote <= 0) return this.#failure(wrote) === WOULD_BLOCK ? sent : SOCKET_ERROR;
      sent += wrote;
    }
    return size;
  }

  /** Sends close_notify. A failure is ignored, because the caller half-closes the socket in any case. */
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
