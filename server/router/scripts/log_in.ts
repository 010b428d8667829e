import {
  encodeRawMessage,
  rawInteger,
  rawIntegerAt,
  type RawMessage,
  type RawText,
} from "../wire/framing.ts";
import {
  MoveRefusal,
  type RouterScript,
  type ScriptLine,
  ServerRefusal,
} from "./line.ts";
import {
  AUTHENTICATION_CODE,
  beginScramLogin,
  BINDING_HEADER,
  createScramNonce,
  type FindVerifier,
  finishScramLogin,
  md5Response,
  parseClientFirst,
  recoverScramKeys,
  SCRAM,
  scramAttribute,
  type ScramProof,
  scramProofOf,
  serverFinalOf,
  type SessionCredential,
} from "./scram.ts";

/** What {@linkcode logInAgain} needs. */
interface RepeatedLogin {
  /** The client's own startup packet, so the role, the database and the options are the client's. */
  readonly startup: RawText;
  readonly credential: SessionCredential;
  /** The hash of the server's certificate; null without TLS. */
  readonly serverHash: RawText | null;
  readonly findVerifier: FindVerifier;
  /** Receives the server's ParameterStatus messages. */
  readonly onOther: (message: RawMessage) => void;
}

/**
 * Logs in with what the client has shown to an earlier server. This server applies its own rules, and checks the
 * role's present password and right to log in.
 *
 * @returns The body of BackendKeyData.
 * @throws {ServerRefusal} If the server refuses the login.
 */
export function* logInAgain(
  server: ScriptLine,
  login: RepeatedLogin,
): RouterScript<RawText> {
  yield* server.send(login.startup);
  for (let [key, isProven] = ["", false];;) {
    const message = yield* server.receive();
    const { type, body } = message;
    if (type === "Z") return key;
    if (type === "E") throw new ServerRefusal(body);
    if (type === "K") key = body;
    if (type === "S") login.onOther(message);
    if (type !== "R") continue;
    // Only SCRAM shows that this is the server which the client has logged in to.
    const isOk = rawIntegerAt(body, 0) === AUTHENTICATION_CODE.ok;
    if (isOk && (isProven || login.credential.kind !== "scram")) continue;
    yield* authenticate(server, login, body);
    isProven = true;
  }
}

function* authenticate(
  server: ScriptLine,
  { credential, serverHash, findVerifier }: RepeatedLogin,
  request: RawText,
): RouterScript<void> {
  const code = rawIntegerAt(request, 0);
  if (code === AUTHENTICATION_CODE.password && credential.kind === "password") {
    return yield* sendPassword(server, credential.message);
  }
  if (code === AUTHENTICATION_CODE.md5 && credential.kind === "md5") {
    const verifier = yield* findVerifier(credential);
    // The client has proved only the password that the role had then.
    if (verifier === null) {
      throw new MoveRefusal("the role's password has changed");
    }
    return yield* sendPassword(server, md5Response(verifier, request.slice(4)));
  }
  if (code === AUTHENTICATION_CODE.sasl && credential.kind === "scram") {
    const challenge = yield* beginScramLogin(server, request, serverHash);
    const keys = recoverScramKeys(credential, yield* findVerifier(credential));
    yield* finishScramLogin(server, challenge, keys);
    return;
  }
  throw new MoveRefusal(
    "the server now asks for another method of authentication",
  );
}

function sendPassword(server: ScriptLine, body: RawText): RouterScript<void> {
  return server.send(encodeRawMessage({ type: "p", body }));
}

/** The two TLS connections of a session, each with the hash of its server's certificate; null if that has none. */
interface ScramRelayEnds {
  readonly client: ScriptLine;
  readonly ownHash: RawText | null;
  readonly server: ScriptLine;
  readonly serverHash: RawText | null;
  readonly findVerifier: FindVerifier;
}

/** Whether a server's message asks for SCRAM. */
export function isScramRequest({ type, body }: RawMessage): boolean {
  return type === "R" && rawIntegerAt(body, 0) === AUTHENTICATION_CODE.sasl &&
    body.includes(`${SCRAM.plain}\0`);
}

function encodeChallenge(code: number, data: RawText): RawText {
  return encodeRawMessage({ type: "R", body: rawInteger(code, 4) + data });
}

function* receiveResponse(client: ScriptLine): RouterScript<RawText> {
  const { type, body } = yield* client.receive();
  if (type === "p") return body;
  throw new Error("the client does not follow the SCRAM exchange");
}

/** Returns what the client must sign of its channel. It throws where somebody has removed channel binding. */
function expectedBinding(
  { mechanism, header }: ReturnType<typeof parseClientFirst>,
  ownHash: RawText | null,
): RawText {
  if (mechanism === SCRAM.plus && header === BINDING_HEADER && ownHash) {
    return header + ownHash;
  }
  const isUnbound = header === "n,," || header === "y,," && ownHash === null;
  if (mechanism === SCRAM.plain && isUnbound) return header;
  throw new Error("SCRAM channel binding negotiation error");
}

/**
 * Logs a client in whose TLS ends at the router. Its proof is bound to the router's certificate, so it is of no use
 * to the server. The router recovers the client's key from it, and makes a proof of its own with that. The server
 * still decides.
 *
 * @param ends The connections.
 * @param offer The body of the server's AuthenticationSASL.
 * @returns The client's proof. The server's AuthenticationOk is still to be relayed.
 * @throws {ServerRefusal} If the server refuses the login.
 */
export function* relayScram(
  { client, ownHash, server, serverHash, findVerifier }: ScramRelayEnds,
  offer: RawText,
): RouterScript<ScramProof> {
  const mechanisms = `${ownHash ? `${SCRAM.plus}\0` : ""}${SCRAM.plain}\0\0`;
  yield* client.send(encodeChallenge(AUTHENTICATION_CODE.sasl, mechanisms));
  const first = parseClientFirst(yield* receiveResponse(client));
  const binding = expectedBinding(first, ownHash);
  const challenge = yield* beginScramLogin(server, offer, serverHash);
  const salt = scramAttribute(challenge.serverFirst, "s");
  const rounds = scramAttribute(challenge.serverFirst, "i");
  const nonce = scramAttribute(first.bare, "r") + createScramNonce();
  const serverFirst = `r=${nonce},s=${salt},i=${rounds}`;
  yield* client.send(
    encodeChallenge(AUTHENTICATION_CODE.saslContinue, serverFirst),
  );
  const final = yield* receiveResponse(client);
  if (scramAttribute(final, "c") !== btoa(binding)) {
    throw new Error("SCRAM channel binding check failed");
  }
  if (scramAttribute(final, "r") !== nonce) {
    throw new Error("the client has changed the SCRAM nonce");
  }
  const proof = scramProofOf(first.bare, serverFirst, final);
  const found = recoverScramKeys(proof, yield* findVerifier(proof));
  const keys = yield* finishScramLogin(server, challenge, found);
  const serverFinal = serverFinalOf(keys, proof.authMessage);
  yield* client.send(
    encodeChallenge(AUTHENTICATION_CODE.saslFinal, serverFinal),
  );
  return proof;
}
