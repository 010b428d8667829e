/**
 * Logs in to another server on behalf of a client whose session moves. credential.ts describes what the router knows of
 * the client's password.
 *
 * @module
 */
import { AUTHENTICATION_CODE, rawIntegerAt, type RawText } from "../../../../pg/protocol/mod.ts";
import { CODE_BYTES, type FindVerifier, md5Response, type SessionCredential } from "./credential.ts";
import { type RouterScript, type ScriptConnection, ServerError } from "./exchange.ts";
import { MoveRefusedError } from "./move_blocker.ts";
import { beginScramLogin, finishScramLogin, sendResponse } from "./scram.ts";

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
        // A premature AuthenticationOk matches no method, so this call refuses it.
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
    throw new MoveRefusedError("the server now requires a different authentication method");
  }
}
