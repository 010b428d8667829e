/**
 * Authenticates the router to a server on behalf of a client: after a move, and when the router terminates TLS.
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
  clientFinalOf,
  createScramNonce,
  encodeAuthentication,
  encodeRawMessage,
  parseClientFirst,
  parseScramVerifier,
  rawInteger,
  rawIntegerAt,
  type RawMessage,
  type RawText,
  recoverClientKey,
  SCRAM,
  scramAttribute,
  type ScramKeys,
  scramMismatch,
  type ScramProof,
  scramProofOf,
  serverFinalOf,
  serverFirstOf,
} from "../../../../pg/protocol/mod.ts";
import { type RouterScript, type ScriptConnection, ServerError } from "./exchange.ts";
import { MoveRefusedError } from "./move_blocker.ts";

/** The size of the code with which an authentication request begins. */
const CODE_BYTES = 4;
/** The start of a client's first SCRAM message if it uses channel binding. */
const BINDING_HEADER = "p=tls-server-end-point,,";

/** A client's answer to a challenge, which only somebody who knows the password can give. */
export type PasswordProof = ScramProof | { readonly kind: "md5"; readonly salt: RawText; readonly message: RawText };

/** The credential that a client presented at its login. It is all that the router has to log in for it again. */
export type SessionCredential =
  | PasswordProof
  | { readonly kind: "password"; readonly message: RawText }
  /** The server asked for nothing, or for something like GSSAPI or OAuth. */
  | { readonly kind: "none" | "other" };

/** Finds the password verifier of the session's role, if the proof matches it. */
type FindVerifier = (proof: PasswordProof) => RouterScript<string | null>;

/** Reads the credential from the bodies of the server's and the client's messages in a relayed login. */
export function credentialOf(
  [request = "", serverFirst = ""]: readonly RawText[],
  [message = "", clientFinal = ""]: readonly RawText[],
): SessionCredential {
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

function md5Response(verifier: string, salt: RawText): RawText {
  const salted = bytesOfRawText(verifier.slice("md5".length) + salt);
  return `md5${createHash("md5").update(salted).digest("hex")}\0`;
}

/**
 * Logs in with the client's own startup packet, and with the credential that it presented to an earlier server. This
 * server applies its own rules, and checks the role's current password and LOGIN attribute. Returns the body of
 * BackendKeyData.
 *
 * @throws {ServerError} If the server refuses the login.
 */
export function* logInAgain(
  server: ScriptConnection,
  startup: RawText,
  credential: SessionCredential,
  findVerifier: FindVerifier,
): RouterScript<RawText> {
  yield* server.send(startup);

  let keyData = "";
  let hasResponded = false;
  while (true) {
    const message = yield* server.receive();
    switch (message.type) {
      case "Z": // ReadyForQuery
        return keyData;
      case "E": // ErrorResponse
        throw new ServerError(message.body);
      case "K": // BackendKeyData
        keyData = message.body;
        break;
      case "S": // ParameterStatus
        server.asyncMessages.push(message);
        break;
      case "R": { // Authentication
        // SCRAM also authenticates the server, so the server of a SCRAM client may not skip it.
        const mayAccept = hasResponded || credential.kind !== "scram";
        if (rawIntegerAt(message.body) === AUTHENTICATION_CODE.ok && mayAccept) break;
        yield* answerChallenge(server, message.body, credential, findVerifier);
        hasResponded = true;
      }
    }
  }
}

/** Answers an authentication request, which must be for the method that the client has used. */
function* answerChallenge(
  server: ScriptConnection,
  request: RawText,
  credential: SessionCredential,
  findVerifier: FindVerifier,
): RouterScript<void> {
  const code = rawIntegerAt(request);
  if (code === AUTHENTICATION_CODE.password && credential.kind === "password") {
    yield* sendResponse(server, credential.message);
  } else if (code === AUTHENTICATION_CODE.md5 && credential.kind === "md5") {
    const verifier = yield* findVerifier(credential);
    // The client has proved only the password that the role had then.
    if (verifier === null) throw new MoveRefusedError("the role's password has changed");
    yield* sendResponse(server, md5Response(verifier, request.slice(CODE_BYTES)));
  } else if (code === AUTHENTICATION_CODE.sasl && credential.kind === "scram") {
    const login = yield* beginScramLogin(server, request);
    yield* finishScramLogin(server, login, credential, findVerifier);
  } else {
    throw new MoveRefusedError("the server now asks for another method of authentication");
  }
}

export function isScramRequest({ type, body }: RawMessage): boolean {
  return type === "R" && rawIntegerAt(body) === AUTHENTICATION_CODE.sasl && body.includes(`${SCRAM.plain}\0`);
}

/**
 * Logs in a client whose TLS the router terminates. Its proof is bound to the router's certificate, so it is of no use
 * to the server. The router recovers the client's key from it, and makes a proof of its own with that. The server still
 * decides. Its AuthenticationOk is left for the relay.
 *
 * @throws {ServerError} If the server refuses the login.
 */
export function* relayScram(
  client: ScriptConnection,
  server: ScriptConnection,
  offer: RawText,
  findVerifier: FindVerifier,
): RouterScript<ScramProof> {
  function* askClient(challenge: RawText): RouterScript<RawText> {
    yield* client.send(challenge);
    const { type, body } = yield* client.receive();
    if (type === "p") return body;
    throw new Error("the client does not follow the SCRAM exchange");
  }

  const routerHash = client.certificateHash();
  const mechanisms = routerHash ? `${SCRAM.plus}\0${SCRAM.plain}\0\0` : `${SCRAM.plain}\0\0`;
  const { mechanism, header, bare } = parseClientFirst(yield* askClient(encodeAuthentication("sasl", mechanisms)));
  const isBound = mechanism === SCRAM.plus && header === BINDING_HEADER && routerHash;
  // With `y` a client says that it was offered no channel binding. If it was, this is a downgrade attack.
  const isUnbound = mechanism === SCRAM.plain && (header === "n,," || (header === "y,," && !routerHash));
  if (!isBound && !isUnbound) throw new Error("SCRAM channel binding negotiation error");

  // The client's challenge needs the role's salt and iteration count, which the server's challenge has.
  const exchange = yield* beginScramLogin(server, offer);
  const serverFirst = serverFirstOf(
    bare,
    scramAttribute(exchange.serverFirst, "s"),
    scramAttribute(exchange.serverFirst, "i"),
  );
  const final = yield* askClient(encodeAuthentication("saslContinue", serverFirst));
  const mismatch = scramMismatch(serverFirst, final, isBound ? header + routerHash : header);
  if (mismatch) throw new Error(mismatch);

  const proof = scramProofOf(bare, serverFirst, final);
  const keys = yield* finishScramLogin(server, exchange, proof, findVerifier);
  yield* client.send(encodeAuthentication("saslFinal", serverFinalOf(proof, keys)));
  return proof;
}

/** The router's own exchange with a server that has sent its challenge. */
interface ScramLogin {
  readonly bare: RawText;
  readonly serverFirst: RawText;
  /** The header of the first message, and the hash of the server's certificate if that is bound. */
  readonly binding: RawText;
}

function* beginScramLogin(server: ScriptConnection, offer: RawText): RouterScript<ScramLogin> {
  const hash = server.certificateHash();
  if (hash !== null && !(hash && offer.includes(SCRAM.plus))) {
    throw new Error("the server offers no channel binding; somebody may be between it and the router");
  }
  const mechanism = hash ? SCRAM.plus : SCRAM.plain;
  const header = hash ? BINDING_HEADER : "n,,";
  const bare = `n=,r=${createScramNonce()}`;
  const first = `${mechanism}\0${rawInteger(header.length + bare.length)}${header}${bare}`;
  const serverFirst = yield* askServer(server, first, AUTHENTICATION_CODE.saslContinue);
  return { bare, serverFirst, binding: header + (hash ?? "") };
}

/** If the client's proof is wrong, this sends a wrong one too, so that the server refuses and logs the login. */
function* finishScramLogin(
  server: ScriptConnection,
  { bare, serverFirst, binding }: ScramLogin,
  proof: ScramProof,
  findVerifier: FindVerifier,
): RouterScript<ScramKeys> {
  const keys = parseScramVerifier(yield* findVerifier(proof));
  const clientKey = recoverClientKey(proof, keys);
  const final = clientFinalOf(bare, serverFirst, binding, clientKey);
  const serverFinal = yield* askServer(server, final, AUTHENTICATION_CODE.saslFinal);
  if (clientKey && serverFinal === serverFinalOf(scramProofOf(bare, serverFirst, final), keys)) return keys;
  throw new Error("the server does not know the role's password");
}

function* askServer(server: ScriptConnection, response: RawText, expectedCode: number): RouterScript<RawText> {
  yield* sendResponse(server, response);
  const { type, body } = yield* server.receive();
  if (type === "E") throw new ServerError(body);
  if (type === "R" && rawIntegerAt(body) === expectedCode) return body.slice(CODE_BYTES);
  throw new Error("the server does not follow the SCRAM exchange");
}

function sendResponse(server: ScriptConnection, body: RawText): RouterScript<void> {
  return server.send(encodeRawMessage("p", body));
}
