import { messageOf } from "../../../base/mod.ts";
import { type RouterScript, ServerRefusal } from "../scripts/line.ts";
import { isScramRequest, relayScram } from "../scripts/log_in.ts";
import { encodeRawMessage, rawIntegerAt, rawTextOf } from "../wire/framing.ts";
import { encodeClientRefusal } from "../wire/startup.ts";
import { relayText, startRelay } from "./relay.ts";
import {
  handshakeTls,
  openSocketLine,
  runSessionScript,
  type SocketLine,
  verifierLookup,
} from "./script_runner.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  closeRouterSession,
  type Endpoint,
  NOTHING_HELD,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";

/** Whether the router ends the TLS of a client that has asked for this server name. */
export function endsTlsFor(
  { settings }: RouterLoop,
  serverName: string,
): boolean {
  const [label = ""] = serverName.toLowerCase().split(".");
  return settings.tls === "terminate" &&
    (label === "" || label !== settings.passthroughName);
}

/** Makes the handshake that the held bytes begin. The client's startup packet comes next. */
export function beginTls(loop: RouterLoop, session: RouterSession): void {
  const hello = session.held;
  function* accept(): RouterScript<void> {
    yield* handshakeTls(loop, session.client, hello);
    session.stage = "opening";
    setPollInterest(loop, session.client, POLL_EVENT.readable);
  }
  session.held = NOTHING_HELD;
  session.hasTls = true;
  runSessionScript(loop, session, "negotiating", accept());
}

/** Starts relaying once the server has answered the startup packet. Over TLS, the router itself takes part in SCRAM. */
export function beginLogin(
  loop: RouterLoop,
  session: RouterSession,
  end: Endpoint,
  needsProof: boolean,
): void {
  const user = session.readable?.login?.user ?? "";
  const client = openSocketLine(loop, session, session.client);
  const server = openSocketLine(loop, session, end);
  function* logIn(): RouterScript<void> {
    let forClient = "";
    // The server may first say which version of the protocol it speaks.
    let first = yield* server.receive();
    if (first.type === "v") {
      yield* client.send(encodeRawMessage(first));
      first = yield* server.receive();
    }
    if (first.type === "E" && first.body.includes("client certificate")) {
      const hint =
        `The router passes a client's certificate on if the host name begins with "${loop.settings.passthroughName}.".`;
      first = { type: "E", body: `${first.body.slice(0, -1)}H${hint}\0\0` };
    }
    if (needsProof && first.type === "R" && rawIntegerAt(first.body, 0) === 0) {
      throw new Error(
        `pg_hba.conf asks host "${session.host}" for a password, but not the address from which the server sees the router`,
      );
    }
    if (!session.hasTls || !isScramRequest(first)) {
      forClient = encodeRawMessage(first);
    } else if (session.readable) {
      session.readable.credential = yield* relayScram({
        client,
        server,
        ownHash: loop.sockets.certificateHash(session.client.fd) || null,
        serverHash: loop.sockets.certificateHash(end.fd),
        findVerifier: verifierLookup(loop, session, user),
      }, first.body);
    }
    startRelay(loop, session, end);
    relayText(loop, session, client.unread(), false);
    relayText(loop, session, forClient + server.unread(), true);
  }
  runSessionScript(
    loop,
    session,
    "negotiating",
    tellFailure(loop, session, client, logIn()),
  );
}

function* tellFailure(
  loop: RouterLoop,
  session: RouterSession,
  client: SocketLine,
  login: RouterScript<void>,
): RouterScript<void> {
  try {
    yield* login;
  } catch (error) {
    const refusal = error instanceof ServerRefusal
      ? encodeRawMessage({ type: "E", body: error.body })
      : rawTextOf(encodeClientRefusal({
        code: "28000",
        message: `pgraft: ${messageOf(error)}`,
        hint: "",
      }));
    // One try: a client that does not read gets no more time.
    client.send(refusal).next();
    if (!(error instanceof ServerRefusal) || !session.parser) throw error;
    session.parser.loginError = error.body;
    closeRouterSession(loop, session);
  }
}
