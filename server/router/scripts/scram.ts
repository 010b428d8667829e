import { createHash, createHmac, randomBytes } from "node:crypto";
import {
  bytesOfRawText,
  encodeRawMessage,
  rawInteger,
  rawIntegerAt,
  type RawText,
  rawTextOf,
} from "../wire/framing.ts";
import { type RouterScript, type ScriptLine, ServerRefusal } from "./line.ts";

/** The mechanism without channel binding, and the one with it (RFC 7677, RFC 5929). */
export const SCRAM = { plain: "SCRAM-SHA-256", plus: "SCRAM-SHA-256-PLUS" };
/** The start of a client's first message if it uses channel binding. */
export const BINDING_HEADER = "p=tls-server-end-point,,";

const NONCE_BYTES = 18;
const NONE: SessionCredential = { kind: "none" };
const OTHER: SessionCredential = { kind: "other" };

/** The codes of PostgreSQL's authentication messages. */
export const AUTHENTICATION_CODE = {
  ok: 0,
  password: 3,
  md5: 5,
  sasl: 10,
  saslContinue: 11,
  saslFinal: 12,
} as const;

/** What a client has sent to prove its password. With the role's verifier it gives the client's key. */
export interface ScramProof {
  readonly kind: "scram";
  /** The text that the client has signed. */
  readonly authMessage: RawText;
  /** In base64. */
  readonly proof: string;
}

/** The keys with which a role logs in, and with which a server shows that it knows the role. */
interface ScramLoginKeys {
  readonly clientKey: Uint8Array;
  readonly serverKey: Uint8Array;
}

/** An exchange with a server that has sent its challenge. */
interface ScramChallenge {
  readonly clientFirst: RawText;
  readonly serverFirst: RawText;
  /** The header of the first message, and the hash of the server's certificate if that is bound. */
  readonly binding: RawText;
}

/** Returns an attribute of a SCRAM message, such as `s` for the salt; empty if it is missing. */
export function scramAttribute(message: RawText, name: string): RawText {
  return message.split(",").find((one) => one.startsWith(`${name}=`))
    ?.slice(2) ?? "";
}

/** Returns a random nonce. */
export function createScramNonce(): string {
  return randomBytes(NONCE_BYTES).toString("base64");
}

/** Signs the text of an exchange. */
function signScram(key: Uint8Array, authMessage: RawText): Uint8Array {
  return createHmac("sha256", key).update(bytesOfRawText(authMessage)).digest();
}

function sha256(bytes: Uint8Array): Uint8Array {
  return createHash("sha256").update(bytes).digest();
}

function xor(one: Uint8Array, other: Uint8Array): Uint8Array {
  return Uint8Array.from(one, (byte, at) => byte ^ (other[at] ?? 0));
}

function decodeBase64(text: string): Uint8Array {
  return /^[A-Za-z0-9+/]{43}=$/.test(text)
    ? bytesOfRawText(atob(text))
    : new Uint8Array();
}

/** Splits the body of a SASLInitialResponse. */
export function parseClientFirst(
  body: RawText,
): { mechanism: string; header: RawText; bare: RawText } {
  const [mechanism = ""] = body.split("\0", 1);
  const message = body.slice(mechanism.length + 5);
  const [header = ""] = /^[^,]*,[^,]*,/.exec(message) ?? [];
  return { mechanism, header, bare: message.slice(header.length) };
}

/** Joins the three messages of an exchange to the proof. */
export function scramProofOf(
  clientFirst: RawText,
  serverFirst: RawText,
  clientFinal: RawText,
): ScramProof {
  const [unsigned = "", proof = ""] = clientFinal.split(",p=");
  const authMessage = [clientFirst, serverFirst, unsigned].join(",");
  return { kind: "scram", authMessage, proof };
}

/** Recovers the keys from a proof. Null if the proof is not one of the verifier's password. */
export function recoverScramKeys(
  { authMessage, proof }: ScramProof,
  verifier: string | null,
): ScramLoginKeys | null {
  const [, stored = "", server = ""] =
    /^SCRAM-SHA-256\$\d+:[^$]+\$([^:]+):(.+)$/.exec(verifier ?? "") ?? [];
  const storedKey = decodeBase64(stored);
  const clientKey = xor(decodeBase64(proof), signScram(storedKey, authMessage));
  // The time of this comparison tells only of a hash, which is of no use to a client.
  return rawTextOf(sha256(clientKey)) === rawTextOf(storedKey)
    ? { clientKey, serverKey: decodeBase64(server) }
    : null;
}

function* receiveSasl(server: ScriptLine, code: number): RouterScript<RawText> {
  const { type, body } = yield* server.receive();
  if (type === "E") throw new ServerRefusal(body);
  if (type === "R" && rawIntegerAt(body, 0) === code) return body.slice(4);
  throw new Error("the server does not follow the SCRAM exchange");
}

/**
 * Begins an exchange as the client of a server.
 *
 * @param server The server.
 * @param offer The body of its AuthenticationSASL.
 * @param certificateHash The hash of its certificate; null without TLS.
 */
export function* beginScramLogin(
  server: ScriptLine,
  offer: RawText,
  certificateHash: RawText | null,
): RouterScript<ScramChallenge> {
  const isBound = certificateHash !== null;
  if (isBound && !(certificateHash && offer.includes(SCRAM.plus))) {
    throw new Error(
      "the server offers no channel binding; somebody may be between it and the router",
    );
  }
  const header = isBound ? BINDING_HEADER : "n,,";
  const clientFirst = `n=,r=${createScramNonce()}`;
  const size = rawInteger(header.length + clientFirst.length, 4);
  const mechanism = isBound ? SCRAM.plus : SCRAM.plain;
  const body = `${mechanism}\0${size}${header}${clientFirst}`;
  yield* server.send(encodeRawMessage({ type: "p", body }));
  const code = AUTHENTICATION_CODE.saslContinue;
  return {
    clientFirst,
    serverFirst: yield* receiveSasl(server, code),
    binding: isBound ? header + certificateHash : header,
  };
}

/** Ends that exchange. Without keys it sends a wrong proof, so that the server refuses and logs the login. */
export function* finishScramLogin(
  server: ScriptLine,
  { clientFirst, serverFirst, binding }: ScramChallenge,
  keys: ScramLoginKeys | null,
): RouterScript<ScramLoginKeys> {
  const nonce = scramAttribute(serverFirst, "r");
  const unsigned = `c=${btoa(binding)},r=${nonce}`;
  const authMessage = [clientFirst, serverFirst, unsigned].join(",");
  const clientKey = keys?.clientKey ?? sha256(randomBytes(NONCE_BYTES));
  const proof = xor(clientKey, signScram(sha256(clientKey), authMessage));
  const body = `${unsigned},p=${proof.toBase64()}`;
  yield* server.send(encodeRawMessage({ type: "p", body }));
  const final = yield* receiveSasl(server, AUTHENTICATION_CODE.saslFinal);
  if (keys && final === serverFinalOf(keys, authMessage)) return keys;
  throw new Error("the server does not know the role's password");
}

/** The message by which a server shows that it has the role's verifier. */
export function serverFinalOf(
  { serverKey }: ScramLoginKeys,
  authMessage: RawText,
): RawText {
  return `v=${btoa(rawTextOf(signScram(serverKey, authMessage)))}`;
}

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
