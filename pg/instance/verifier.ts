import { createHash, createHmac, pbkdf2Sync, randomBytes } from "node:crypto";

/** PostgreSQL's default iteration count. The passwords are random, so guessing is infeasible. */
const ROUNDS = 4096;
const SALT_BYTES = 16;
const KEY_BYTES = 32;

/**
 * Creates a SCRAM verifier, which PostgreSQL accepts and stores in place of a password. It can check the password but
 * cannot be used to log in.
 *
 * @param password The password.
 * @returns Such as `SCRAM-SHA-256$4096:…$…:…`.
 */
export function createScramVerifier(password: string): string {
  const salt = randomBytes(SALT_BYTES);
  const salted = pbkdf2Sync(password, salt, ROUNDS, KEY_BYTES, "sha256");
  const keyOf = (name: string): Uint8Array =>
    createHmac("sha256", salted).update(name).digest();
  const stored = createHash("sha256").update(keyOf("Client Key")).digest();
  const server = keyOf("Server Key");
  return `SCRAM-SHA-256$${ROUNDS}:${salt.toBase64()}$${stored.toBase64()}:${
    new Uint8Array(server).toBase64()
  }`;
}
