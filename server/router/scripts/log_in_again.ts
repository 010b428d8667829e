import {
  encodeRawMessage,
  rawIntegerAt,
  type RawMessage,
  type RawText,
} from "../wire/mod.ts";
import {
  type FindVerifier,
  md5Response,
  type SessionCredential,
} from "./credential.ts";
import { type RouterScript, type ScriptLine, ServerRefusal } from "./line.ts";
import { MoveRefusal } from "./obstacles.ts";
import {
  AUTHENTICATION_CODE,
  beginScramLogin,
  finishScramLogin,
  recoverScramKeys,
} from "./scram.ts";

/** What {@linkcode logInAgain} needs. */
export interface RepeatedLogin {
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
