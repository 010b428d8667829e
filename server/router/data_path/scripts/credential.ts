/**
 * What the router keeps of a client's login, so that it can log in again after a move.
 *
 * With SCRAM and MD5 the router never sees the password. It keeps the client's proof, and a node reveals the role's
 * stored verifier only for a proof that matches. The two together are enough to answer a new challenge.
 *
 * @module
 */
import { createHash } from "node:crypto";
import {
  AUTHENTICATION_CODE,
  bytesOfRawText,
  parseClientFirst,
  parseScramVerifier,
  rawIntegerAt,
  type RawText,
  recoverClientKey,
  SCRAM,
  type ScramProof,
  scramProofOf,
} from "../../../../pg/protocol/mod.ts";
import type { RouterScript } from "./exchange.ts";

/** The size of the code with which an authentication request begins. */
export const CODE_BYTES = 4;

/** A client's answer to a challenge, which only somebody who knows the password can give. */
export type PasswordProof = ScramProof | { readonly kind: "md5"; readonly salt: RawText; readonly message: RawText };

/** The credential that a client presented at its login. It is all that the router has to log in for it again. */
export type SessionCredential =
  | PasswordProof
  | { readonly kind: "password"; readonly message: RawText }
  /** The server asked for nothing, or for something like GSSAPI or OAuth. */
  | { readonly kind: "none" | "other" };

/** Finds the password verifier of the session's role, if the proof matches it. */
export type FindVerifier = (proof: PasswordProof) => RouterScript<string | null>;

/** Reads the credential from the bodies of the server's and the client's messages in a relayed login. */
export function credentialOf(
  serverMessages: readonly RawText[],
  clientMessages: readonly RawText[],
): SessionCredential {
  // Only SCRAM has a second message in each direction.
  const [request = "", serverFirst = ""] = serverMessages;
  const [message = "", clientFinal = ""] = clientMessages;
  const code = rawIntegerAt(request);
  if (code === AUTHENTICATION_CODE.ok) return { kind: "none" };
  if (message === "") return { kind: "other" };
  if (code === AUTHENTICATION_CODE.password) return { kind: "password", message };
  if (code === AUTHENTICATION_CODE.md5) return { kind: "md5", salt: request.slice(CODE_BYTES), message };
  const { mechanism, bare } = parseClientFirst(message);
  return code === AUTHENTICATION_CODE.sasl && mechanism === SCRAM.plain
    ? scramProofOf(bare, serverFirst.slice(CODE_BYTES), clientFinal)
    : { kind: "other" };
}

/** Whether a proof matches a password verifier. */
export function isProofOf(proof: PasswordProof, verifier: string): boolean {
  return proof.kind === "scram"
    ? recoverClientKey(proof, parseScramVerifier(verifier)) !== null
    : verifier.startsWith("md5") && md5Response(verifier, proof.salt) === proof.message;
}

/** Computes the body of the PasswordMessage that answers an MD5 challenge, from the role's stored verifier. */
export function md5Response(verifier: string, salt: RawText): RawText {
  const salted = bytesOfRawText(verifier.slice("md5".length) + salt);
  return `md5${createHash("md5").update(salted).digest("hex")}\0`;
}
