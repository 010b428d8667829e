/**
 * The router's SCRAM exchanges (RFC 5802). It acts as a client towards PostgreSQL, and also as a server towards a
 * client whose TLS it terminates.
 *
 * In the second case the two exchanges interleave. A proof shows that its sender knows the password:
 *
 * ```text
 * client                router                server
 *   |<-- mechanisms ------|<-- mechanisms ------|
 *   |--- client-first --->|--- client-first --->|
 *   |<-- salt, nonce -----|<-- salt, nonce -----|
 *   |--- proof ---------->|--- new proof ------>|
 *   |<-- signature -------|<-- signature -------|
 * ```
 *
 * @module
 */
import {
  AUTHENTICATION_CODE,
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
import { CODE_BYTES, type FindVerifier } from "./credential.ts";
import { type RouterScript, type ScriptConnection, ServerError } from "./exchange.ts";

/** The start of a client's first SCRAM message if it uses channel binding. */
const BINDING_HEADER = "p=tls-server-end-point,,";
/** The client does not support channel binding. */
const NO_BINDING_HEADER = "n,,";
/** The client supports channel binding, but was not offered it. */
const NOT_OFFERED_HEADER = "y,,";

/** Whether a server's message is an authentication request that offers SCRAM. */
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
    throw new Error("unexpected message from the client during SCRAM authentication");
  }

  const routerHash = client.certificateHash();
  const mechanisms = routerHash ? `${SCRAM.plus}\0${SCRAM.plain}\0\0` : `${SCRAM.plain}\0\0`;
  const { mechanism, header, bare } = parseClientFirst(yield* askClient(encodeAuthentication("sasl", mechanisms)));
  const isBound = mechanism === SCRAM.plus && header === BINDING_HEADER && routerHash;
  // A client that has not seen the router's offer of channel binding is the victim of a downgrade attack.
  const mayOmitBinding = header === NO_BINDING_HEADER || (header === NOT_OFFERED_HEADER && !routerHash);
  const isUnbound = mechanism === SCRAM.plain && mayOmitBinding;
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
  /** The router's first message, without its header. */
  readonly bare: RawText;
  readonly serverFirst: RawText;
  /** The header of the first message, and the hash of the server's certificate if that is bound. */
  readonly binding: RawText;
}

/** Sends the router's first message, and reads the server's challenge. Over TLS, channel binding is required. */
export function* beginScramLogin(server: ScriptConnection, offer: RawText): RouterScript<ScramLogin> {
  const hash = server.certificateHash();
  const usesTls = hash !== null;
  const canBind = hash !== "" && offer.includes(SCRAM.plus);
  if (usesTls && !canBind) {
    throw new Error(
      "the server did not offer channel binding; the connection from the router may have been intercepted",
    );
  }
  const mechanism = hash ? SCRAM.plus : SCRAM.plain;
  const header = hash ? BINDING_HEADER : NO_BINDING_HEADER;
  // The user name is empty, because PostgreSQL takes it from the startup packet.
  const bare = `n=,r=${createScramNonce()}`;
  const first = `${mechanism}\0${rawInteger(header.length + bare.length)}${header}${bare}`;
  const serverFirst = yield* askServer(server, first, AUTHENTICATION_CODE.saslContinue);
  return { bare, serverFirst, binding: header + (hash ?? "") };
}

/**
 * Answers the server's challenge, verifies its signature, and returns the role's keys. If the client's proof is wrong,
 * this sends a wrong one too, so that the server refuses and logs the login.
 */
export function* finishScramLogin(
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
  throw new Error("incorrect SCRAM server signature");
}

function* askServer(server: ScriptConnection, response: RawText, expectedCode: number): RouterScript<RawText> {
  yield* sendResponse(server, response);
  const { type, body } = yield* server.receive();
  if (type === "E") throw new ServerError(body);
  if (type === "R" && rawIntegerAt(body) === expectedCode) return body.slice(CODE_BYTES);
  throw new Error("unexpected message from the server during SCRAM authentication");
}

/** Sends the response to an authentication request. */
export function sendResponse(server: ScriptConnection, body: RawText): RouterScript<void> {
  return server.send(encodeRawMessage("p", body));
}
