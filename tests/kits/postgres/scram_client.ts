import { createHash, createHmac, pbkdf2Sync } from "node:crypto";

const SASL = 10;
const SASL_CONTINUE = 11;

/**
 * Starts a SCRAM login. It does not verify the server.
 *
 * @returns A function that answers the body of an authentication request, with null if no answer is due.
 */
export function createScramClient(password: string): (request: Uint8Array) => string | null {
  const first = `n=,r=${crypto.randomUUID()}`;
  return (request) => {
    const kind = request[3];
    if (kind === SASL) {
      return `SCRAM-SHA-256\0\0\0\0${String.fromCharCode(first.length + 3)}n,,${first}`;
    }
    if (kind !== SASL_CONTINUE) return null;
    const challenge = new TextDecoder().decode(request.subarray(4));
    const [nonce, salt = "", rounds] = challenge.split(",").map((field) => field.slice(2));
    const salted = pbkdf2Sync(password, Uint8Array.fromBase64(salt), Number(rounds), 32, "sha256");
    const key = createHmac("sha256", salted).update("Client Key").digest();
    const last = `c=biws,r=${nonce}`;
    const stored = createHash("sha256").update(key).digest();
    const signature = createHmac("sha256", stored).update(`${first},${challenge},${last}`).digest();
    const proof = Uint8Array.from(key, (byte, at) => byte ^ (signature[at] ?? 0));
    return `${last},p=${proof.toBase64()}`;
  };
}
