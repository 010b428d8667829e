import { Buffer } from "node:buffer";
import {
  createHash,
  createHmac,
  pbkdf2Sync,
  randomBytes,
  timingSafeEqual,
} from "node:crypto";

/** The same as PostgreSQL's default. */
const ITERATIONS = 4096;
const SALT_BYTES = 16;
const NONCE_BYTES = 18;

/** The SCRAM verifier of a password (RFC 5802 §3). */
export interface ScramKeys {
  readonly salt: Uint8Array;
  readonly storedKey: Uint8Array;
  readonly serverKey: Uint8Array;
}

function hmac(key: Uint8Array, text: string): Uint8Array {
  return createHmac("sha256", key).update(text).digest();
}

/** Derives the SCRAM verifier of a password. */
export function scramKeys(password: string): ScramKeys {
  const salt = new Uint8Array(randomBytes(SALT_BYTES));
  const salted = pbkdf2Sync(
    password.normalize("NFKC"),
    salt,
    ITERATIONS,
    32,
    "sha256",
  );
  const clientKey = hmac(salted, "Client Key");
  const storedKey = createHash("sha256").update(clientKey).digest();
  return { salt, storedKey, serverKey: hmac(salted, "Server Key") };
}

const DECOY_SECRET = randomBytes(32);

/**
 * Makes mock keys for an unknown user. The salt is stable, like a real user's, and no password matches. PBKDF2 is
 * skipped, because any client can send any name.
 */
export function decoyKeys(user: string): ScramKeys {
  return {
    salt: hmac(DECOY_SECRET, user).subarray(0, SALT_BYTES),
    storedKey: new Uint8Array(randomBytes(32)),
    serverKey: new Uint8Array(randomBytes(32)),
  };
}

/** A SCRAM exchange of two round trips. */
export interface ScramExchange {
  /** The server-first-message. */
  readonly serverFirst: string;
  /** Verifies the client-final-message. Returns the server-final-message; null if the proof is wrong. */
  finish(clientFinal: string): string | null;
}

/**
 * Begins an exchange of SCRAM-SHA-256 without channel binding (RFC 7677).
 *
 * @param keys The user's keys, or {@linkcode decoyKeys} for an unknown user, so that both cases look alike.
 * @param clientFirst The client-first-message.
 * @returns The exchange; null if that message is malformed.
 */
export function beginScram(
  keys: ScramKeys,
  clientFirst: string,
): ScramExchange | null {
  const match = /^([ny]),(?:a=[^,]*)?,(n=[^,]*,r=([\x21-\x2b\x2d-\x7e]+))$/
    .exec(clientFirst);
  if (!match) return null;
  const [, flag = "n", bare = "", clientNonce = ""] = match;
  const gs2 = clientFirst.slice(0, clientFirst.length - bare.length);
  const nonce = clientNonce + randomBytes(NONCE_BYTES).toString("base64");
  const serverFirst = `r=${nonce},s=${
    Buffer.from(keys.salt).toString("base64")
  },i=${ITERATIONS}`;
  const binding = Buffer.from(gs2).toString("base64");
  return {
    serverFirst,
    finish(clientFinal): string | null {
      const parts = /^(c=([^,]*),r=([^,]*)),p=([A-Za-z0-9+/=]+)$/.exec(
        clientFinal,
      );
      const [, without = "", given, again, proof = ""] = parts ?? [];
      const fits = flag !== "" && given === binding && again === nonce;
      const message = `${bare},${serverFirst},${without}`;
      const isRight = proves(keys, message, Buffer.from(proof, "base64"));
      if (!fits || !isRight) return null;
      const signature = Buffer.from(hmac(keys.serverKey, message));
      return `v=${signature.toString("base64")}`;
    },
  };
}

function proves(
  { storedKey }: ScramKeys,
  message: string,
  proof: Uint8Array,
): boolean {
  const signature = hmac(storedKey, message);
  if (proof.length !== signature.length) return false;
  const clientKey = proof.map((byte, i) => byte ^ (signature[i] ?? 0));
  const hashed = createHash("sha256").update(clientKey).digest();
  return timingSafeEqual(hashed, storedKey);
}
