/**
 * Guesses when a login has succeeded whose encryption passes through the router. The router can't read it, but must
 * release the session's login slot at some point, so it counts the server's long responses. If it misses one, the slot
 * is released at `startup_timeout`.
 *
 * @module
 */

/**
 * After authentication a server sends more than this at once: its parameters and ReadyForQuery. Earlier messages are
 * shorter, except for the TLS certificate. PostgreSQL 15 with a small certificate sends 783 bytes, challenges of 65 and
 * 115, and finally 491.
 */
const LONG_RESPONSE_BYTES = 300;
/** The number of long server responses in a TLS login: the certificate, and the one after authentication. */
const TLS_LONG_RESPONSES = 2;

/** The progress of one encrypted login. */
export class EncryptedLogin {
  #longResponsesLeft = TLS_LONG_RESPONSES;
  /** Cleared by a long response, so that one which takes several reads counts once. */
  #hasClientSent = true;

  get isComplete(): boolean {
    return this.#longResponsesLeft === 0;
  }

  /** Notes that the encryption is GSS, which sends no certificate. */
  expectNoCertificate(): void {
    this.#longResponsesLeft = TLS_LONG_RESPONSES - 1;
  }

  onClientPacket(): void {
    this.#hasClientSent = true;
  }

  onServerPacket(size: number): void {
    if (!this.#hasClientSent || size < LONG_RESPONSE_BYTES) return;
    this.#hasClientSent = false;
    this.#longResponsesLeft -= 1;
  }
}
