import { messageOf } from "../../../base/mod.ts";
import {
  isScramRequest,
  relayScram,
  type RouterScript,
  ServerRefusal,
} from "../scripts/mod.ts";
import {
  encodeClientRefusal,
  encodeRawMessage,
  rawTextOf,
} from "../wire/mod.ts";
import { POLL_EVENT } from "./poller.ts";
import { HANGUP_ONLY, relayText, startRelay } from "./relay.ts";
import {
  handshakeTls,
  openSocketLine,
  runSessionScript,
  type SocketLine,
  verifierLookup,
} from "./script_runner.ts";
import {
  type Endpoint,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";

/** Whether the router ends the TLS of a session that begins now. */
export function mayEndTls({ sockets, table }: RouterLoop): boolean {
  return table.mayEndTls && sockets.hasCertificates();
}

/** Makes both handshakes, after the server has agreed to TLS. The client's startup packet comes next. */
export function beginTls(
  loop: RouterLoop,
  session: RouterSession,
  server: Endpoint,
): void {
  function* handshakes(): RouterScript<void> {
    yield* handshakeTls(loop, session.client, "server");
    yield* handshakeTls(loop, server, "client");
    session.stage = "opening";
    setPollInterest(loop, server, HANGUP_ONLY);
    setPollInterest(loop, session.client, POLL_EVENT.readable);
  }
  session.hasTls = true;
  runSessionScript(loop, session, "negotiating", handshakes());
}

/** Starts relaying, after the router has answered the server's request for SCRAM, if that comes. */
export function logInOverTls(
  loop: RouterLoop,
  session: RouterSession,
  end: Endpoint,
  user: string,
): void {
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
    if (!isScramRequest(first)) forClient = encodeRawMessage(first);
    else if (session.readable) {
      session.readable.credential = yield* relayScram({
        client,
        server,
        ownHash: loop.sockets.certificateHash(session.client.fd),
        serverHash: loop.sockets.certificateHash(end.fd),
        findVerifier: verifierLookup(loop, session, user),
      }, first.body);
    }
    startRelay(loop, session, end);
    relayText(loop, session, client.unread(), false);
    relayText(loop, session, forClient + server.unread(), true);
  }
  runSessionScript(loop, session, "negotiating", tellFailure(client, logIn()));
}

function* tellFailure(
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
    throw error;
  }
}
