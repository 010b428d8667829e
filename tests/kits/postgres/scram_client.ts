import { createHmac, pbkdf2Sync } from "node:crypto";
import {
  AUTHENTICATION_CODE,
  clientFinalOf,
  rawInteger,
  rawIntegerAt,
  type RawText,
  SCRAM,
  scramAttribute,
} from "../../../pg/protocol/mod.ts";

/** A derivation takes milliseconds, and some tests log in 100 000 times. */
let last = { input: "", key: new Uint8Array() as Uint8Array };

/** The key with which a client proves a password. pgraft itself only recovers such keys. */
function clientKeyOf(password: string, salt: string, iterations = 4096): Uint8Array {
  const input = `${iterations} ${salt} ${password}`;
  if (input !== last.input) {
    const salted = pbkdf2Sync(password, Uint8Array.fromBase64(salt), iterations, 32, "sha256");
    last = { input, key: createHmac("sha256", salted).update("Client Key").digest() };
  }
  return last.key;
}

/** Starts a SCRAM login, which answers the body of each authentication request. It does not verify the server. */
export function createScramClient(password: string): (request: RawText) => RawText | null {
  const bare = `n=,r=${crypto.randomUUID()}`;
  return (request) => {
    const kind = rawIntegerAt(request);
    if (kind === AUTHENTICATION_CODE.sasl) return `${SCRAM.plain}\0${rawInteger(bare.length + 3)}n,,${bare}`;
    if (kind !== AUTHENTICATION_CODE.saslContinue) return null;
    const serverFirst = request.slice(4);
    const key = clientKeyOf(password, scramAttribute(serverFirst, "s"), Number(scramAttribute(serverFirst, "i")));
    return clientFinalOf(bare, serverFirst, "n,,", key);
  };
}
