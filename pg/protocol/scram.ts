/**
 * SCRAM-SHA-256 as PostgreSQL uses it (RFC 5802, RFC 7677), without I/O.
 *
 * An exchange has four messages: client-first, server-first (salt and nonce), client-final (proof) and server-final.
 * The proof is ClientKey XOR HMAC(StoredKey, AuthMessage). So the router, which can read the stored key, recovers the
 * ClientKey from a valid proof, and can log in for the client without knowing the password.
 *
 * ```text
 * client-first   n,,n=USER,r=NONCE             the GS2 header ("n,,"), then the "bare" message
 * server-first   r=NONCE2,s=SALT,i=ITERATIONS  NONCE2 extends NONCE
 * client-final   c=BINDING,r=NONCE2,p=PROOF    BINDING is the GS2 header and any channel binding data, in base64
 * server-final   v=SIGNATURE
 * ```
 *
 * @module
 */
import { createHash, createHmac, pbkdf2Sync, randomBytes, timingSafeEqual } from "node:crypto";
import { bytesOfRawText, type RawText } from "./messages.ts";

/** The mechanism without channel binding, and the one with it (RFC 5929). */
export const SCRAM = { plain: "SCRAM-SHA-256", plus: "SCRAM-SHA-256-PLUS" };

/** PostgreSQL's default. */
const ITERATIONS = 4096;
const SALT_BYTES = 16;
const KEY_BYTES = 32;
const NONCE_BYTES = 18;

/** `SCRAM-SHA-256$ITERATIONS:SALT$STORED_KEY:SERVER_KEY`. Captures the last three. */
const VERIFIER = /^SCRAM-SHA-256\$\d+:([^$]+)\$([^:]+):(.+)$/;

/** What a server stores of a password (RFC 5802 §3). It can check a proof, but cannot produce one. */
export interface ScramKeys {
  /** In base64. */
  readonly salt: string;
  readonly storedKey: Uint8Array;
  readonly serverKey: Uint8Array;
}

/** What a client has sent to prove its password. With the stored key it gives the client's key. */
export interface ScramProof {
  readonly kind: "scram";
  /** The text that the client has signed. */
  readonly authMessage: RawText;
  /** In base64. */
  readonly proof: string;
}

function hmac(key: Uint8Array, text: RawText): Uint8Array {
  return createHmac("sha256", key).update(bytesOfRawText(text)).digest();
}

function sha256(bytes: Uint8Array): Uint8Array {
  return createHash("sha256").update(bytes).digest();
}

/** XORs a client's key into its proof, or the proof back into the key. */
function xorSignature(bytes: Uint8Array, storedKey: Uint8Array, authMessage: RawText): Uint8Array {
  const signature = hmac(storedKey, authMessage);
  return Uint8Array.from(bytes, (byte, index) => byte ^ (signature[index] ?? 0));
}

/** Decodes 32 bytes of base64. Invalid input yields no bytes, and so matches nothing. */
function decodeKey(base64 = ""): Uint8Array {
  return bytesOfRawText(/^[A-Za-z0-9+/]{43}=$/.test(base64) ? atob(base64) : "");
}

/** Derives a password's keys, by default with a new salt. */
function scramKeys(password: string, salt: Uint8Array = randomBytes(SALT_BYTES), iterations = ITERATIONS): ScramKeys {
  const salted = pbkdf2Sync(password.normalize("NFKC"), salt, iterations, KEY_BYTES, "sha256");
  return {
    salt: salt.toBase64(),
    storedKey: sha256(hmac(salted, "Client Key")),
    serverKey: hmac(salted, "Server Key"),
  };
}

/** Returns what PostgreSQL accepts and stores in place of a password: `SCRAM-SHA-256$4096:…$…:…`. */
export function createScramVerifier(password: string, existingSalt?: Uint8Array, iterations = ITERATIONS): string {
  const { salt, storedKey, serverKey } = scramKeys(password, existingSalt, iterations);
  return `${SCRAM.plain}$${iterations}:${salt}$${storedKey.toBase64()}:${serverKey.toBase64()}`;
}

/** Parses `pg_authid.rolpassword`. Anything but a SCRAM verifier yields keys that no proof matches. */
export function parseScramVerifier(verifier: string | null): ScramKeys {
  const [, salt = "", stored, server] = VERIFIER.exec(verifier ?? "") ?? [];
  return { salt, storedKey: decodeKey(stored), serverKey: decodeKey(server) };
}

/** Returns an attribute of a message, such as `s` for the salt; empty if it is missing. */
export function scramAttribute(message: RawText, name: string): RawText {
  return message.split(",").find((attribute) => attribute.startsWith(`${name}=`))?.slice(2) ?? "";
}

export function createScramNonce(): string {
  return randomBytes(NONCE_BYTES).toBase64();
}

/** Splits the body of a SASLInitialResponse. The header and the bare message make the client-first-message. */
export function parseClientFirst(body: RawText): { mechanism: string; header: RawText; bare: RawText } {
  const [mechanism = ""] = body.split("\0", 1);
  // Skip the mechanism's terminating NUL, and the four bytes of the message's length.
  const message = body.slice(mechanism.length + 1 + 4);
  const [header = ""] = /^[^,]*,[^,]*,/.exec(message) ?? [];
  return { mechanism, header, bare: message.slice(header.length) };
}

/** Builds the server-first-message, which extends the nonce of the client-first-message-bare. */
export function serverFirstOf(bare: RawText, salt: string, iterations = `${ITERATIONS}`): RawText {
  return `r=${scramAttribute(bare, "r")}${createScramNonce()},s=${salt},i=${iterations}`;
}

/** Builds the client-final-message. Without a key, its proof is deliberately wrong. */
export function clientFinalOf(
  bare: RawText,
  serverFirst: RawText,
  binding: RawText,
  clientKey: Uint8Array | null,
): RawText {
  const withoutProof = `c=${btoa(binding)},r=${scramAttribute(serverFirst, "r")}`;
  const key = clientKey ?? randomBytes(KEY_BYTES);
  const authMessage = `${bare},${serverFirst},${withoutProof}`;
  const proof = xorSignature(key, sha256(key), authMessage);
  return `${withoutProof},p=${proof.toBase64()}`;
}

/** Why a client-final-message does not belong to this channel and exchange; null if it does. */
export function scramMismatch(serverFirst: RawText, clientFinal: RawText, binding: RawText): string | null {
  if (scramAttribute(clientFinal, "c") !== btoa(binding)) return "SCRAM channel binding check failed";
  const isSameNonce = scramAttribute(clientFinal, "r") === scramAttribute(serverFirst, "r");
  if (!isSameNonce) return "SCRAM nonce does not match";
  return null;
}

/** Extracts the proof from a client-final-message, with the AuthMessage that it signs. */
export function scramProofOf(bare: RawText, serverFirst: RawText, clientFinal: RawText): ScramProof {
  const [withoutProof, proof = ""] = clientFinal.split(",p=");
  return { kind: "scram", authMessage: `${bare},${serverFirst},${withoutProof}`, proof };
}

/** Recovers the ClientKey from a proof; null if the proof does not match these keys. */
export function recoverClientKey({ authMessage, proof }: ScramProof, { storedKey }: ScramKeys): Uint8Array | null {
  const key = xorSignature(decodeKey(proof), storedKey, authMessage);
  // An invalid verifier has an empty key, and timingSafeEqual throws if the lengths differ.
  if (storedKey.length !== KEY_BYTES) return null;
  return timingSafeEqual(sha256(key), storedKey) ? key : null;
}

/** Builds the server-final-message, which proves that the server has the keys. */
export function serverFinalOf({ authMessage }: ScramProof, { serverKey }: ScramKeys): RawText {
  return `v=${hmac(serverKey, authMessage).toBase64()}`;
}
