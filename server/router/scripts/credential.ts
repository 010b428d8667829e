import { createHash } from "node:crypto";
import { bytesOfRawText, rawIntegerAt, type RawText } from "../wire/mod.ts";
import type { RouterScript } from "./line.ts";
import {
  AUTHENTICATION_CODE,
  parseClientFirst,
  recoverScramKeys,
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

/** A client's answer to a challenge, which only somebody who knows the password can give. */
export type PasswordProof = Extract<
  SessionCredential,
  { kind: "md5" | "scram" }
>;

/** Finds the stored password of the session's role, if the proof is one of that password. */
export type FindVerifier = (
  proof: PasswordProof,
) => RouterScript<string | null>;

/** What a client answers to a challenge for an MD5 password. */
export function md5Response(verifier: string, salt: RawText): RawText {
  const salted = bytesOfRawText(verifier.slice("md5".length) + salt);
  return `md5${createHash("md5").update(salted).digest("hex")}\0`;
}

/** Whether a proof shows the password of which a verifier was made. */
export function isProofOf(proof: PasswordProof, verifier: string): boolean {
  return proof.kind === "scram"
    ? recoverScramKeys(proof, verifier) !== null
    : verifier.startsWith("md5") &&
      md5Response(verifier, proof.salt) === proof.message;
}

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
