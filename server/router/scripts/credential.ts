import { rawIntegerAt, type RawText } from "../wire/mod.ts";
import type { RouterScript } from "./line.ts";
import {
  AUTHENTICATION_CODE,
  parseClientFirst,
  SCRAM,
  type ScramProof,
  scramProofOf,
} from "./scram.ts";

export type { ScramProof };

/** What a client has shown at its login. The router has nothing else with which to log in for it again. */
export type SessionCredential =
  /** The server asked for nothing. */
  | { readonly kind: "none" }
  | { readonly kind: "password"; readonly message: RawText }
  | { readonly kind: "md5"; readonly salt: RawText; readonly message: RawText }
  | ScramProof
  /** Such as GSSAPI or OAuth. */
  | { readonly kind: "other" };

/** Finds the stored password of the session's role, if it has this SCRAM salt; the salt is empty for MD5. */
export type FindVerifier = (salt: string) => RouterScript<string | null>;

const NONE: SessionCredential = { kind: "none" };
const OTHER: SessionCredential = { kind: "other" };

/**
 * Reads the credential from a login that the router has relayed.
 *
 * @param challenges The bodies of the server's authentication messages.
 * @param responses The bodies of the client's password messages.
 */
export function credentialOf(
  [request = "", serverFirst = ""]: readonly RawText[],
  [message = "", clientFinal = ""]: readonly RawText[],
): SessionCredential {
  const code = rawIntegerAt(request, 0);
  if (code === AUTHENTICATION_CODE.ok) return NONE;
  if (message === "") return OTHER;
  if (code === AUTHENTICATION_CODE.password) {
    return { kind: "password", message };
  }
  if (code === AUTHENTICATION_CODE.md5) {
    return { kind: "md5", salt: request.slice(4), message };
  }
  const { mechanism, bare } = parseClientFirst(message);
  return code === AUTHENTICATION_CODE.sasl && mechanism === SCRAM.plain
    ? scramProofOf(bare, serverFirst.slice(4), clientFinal)
    : OTHER;
}
