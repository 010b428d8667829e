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

/** The key with which a client proves a password. pgraft itself only recovers such keys. */
function clientKeyOf(password: string, salt: string, iterations = 4096): Uint8Array {
  const salted = pbkdf2Sync(password, Uint8Array.fromBase64(salt), iterations, 32, "sha256");
  return createHmac("sha256", salted).update("Client Key").digest();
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
