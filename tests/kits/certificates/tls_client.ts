/**
 * A TLS 1.3 client that produces records without sending them, so that a test can send what no ordinary client would.
 * It uses OpenSSL, because Deno cannot send a KeyUpdate.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { writeAll } from "../../../base/mod.ts";
import { cFunction } from "../../../server/router/data_path/io/libc.ts";
import { LIBSSL_SYMBOLS } from "../../../server/router/data_path/io/libssl.ts";

const SSL_KEY_UPDATE_REQUESTED = 1;
const BUFFER_BYTES = 64 << 10;

/** Loaded with the module and never unloaded, because OpenSSL registers destructors. */
const SSL = Deno.dlopen("libssl.so.3", {
  ...LIBSSL_SYMBOLS,
  SSL_set_bio: cFunction("void", "pointer", "pointer", "pointer"),
  SSL_key_update: cFunction("i32", "pointer", "i32"),
  BIO_read: cFunction("i32", "pointer", "buffer", "i32"),
}).symbols;

/** The client's side of a TLS connection. It verifies no certificate, and reads nothing after the handshake. */
export class TlsRecords implements Disposable {
  readonly #context = SSL.SSL_CTX_new(SSL.TLS_method());
  readonly #connection = SSL.SSL_new(this.#context);
  readonly #input = SSL.BIO_new(SSL.BIO_s_mem());
  readonly #output = SSL.BIO_new(SSL.BIO_s_mem());

  /** Performs the handshake on a connection. */
  async handshake(conn: Deno.Conn): Promise<void> {
    SSL.SSL_set_bio(this.#connection, this.#input, this.#output);
    SSL.SSL_set_connect_state(this.#connection);
    const buffer = new Uint8Array(BUFFER_BYTES);
    while (true) {
      const isDone = SSL.SSL_do_handshake(this.#connection) === 1;
      await writeAll(conn, this.#takeOutput());
      if (isDone) return;
      const size = await conn.read(buffer);
      if (size === null) throw new Error("The server closed the connection during the TLS handshake");
      SSL.BIO_write(this.#input, buffer, size);
    }
  }

  /** Encrypts a text. Each character is one byte. */
  data(text: string): Uint8Array {
    SSL.SSL_write(this.#connection, Buffer.from(text, "latin1"), text.length);
    return this.#takeOutput();
  }

  /** Encodes KeyUpdate messages, each of which asks the server to update its keys too. */
  keyUpdates(count: number): Uint8Array {
    for (let index = 0; index < count; index++) {
      SSL.SSL_key_update(this.#connection, SSL_KEY_UPDATE_REQUESTED);
      SSL.SSL_do_handshake(this.#connection);
    }
    return this.#takeOutput();
  }

  closeNotify(): Uint8Array {
    SSL.SSL_shutdown(this.#connection);
    return this.#takeOutput();
  }

  [Symbol.dispose](): void {
    SSL.SSL_free(this.#connection);
    SSL.SSL_CTX_free(this.#context);
  }

  #takeOutput(): Uint8Array {
    const parts: Uint8Array[] = [];
    while (true) {
      const buffer = Buffer.allocUnsafe(BUFFER_BYTES);
      const size = SSL.BIO_read(this.#output, buffer, buffer.length);
      if (size <= 0) return Buffer.concat(parts);
      parts.push(buffer.subarray(0, size));
    }
  }
}
