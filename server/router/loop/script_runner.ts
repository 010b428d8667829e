import { messageOf } from "../../../base/mod.ts";
import { encodeSslRequest } from "../../../pg/protocol/mod.ts";
import type { RouterScript, ScriptLine } from "../scripts/line.ts";
import type { FindVerifier } from "../scripts/scram.ts";
import {
  bytesOfRawText,
  rawIntegerAt,
  type RawText,
  rawTextOf,
} from "../wire/framing.ts";
import type { LoopQuestion } from "./messages.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  askMainThread,
  closeRouterSession,
  type Endpoint,
  logRateLimited,
  type RouterLoop,
  type RouterSession,
  type SessionStage,
  setPollInterest,
} from "./state.ts";

const HEADER_BYTES = 5;
/** What one script reads of a server. A session with more prepared statements than that can't move. */
const MAX_SERVER_BYTES = 16 * 1024 * 1024;
/** A script reads a client only before that has logged in. */
const MAX_CLIENT_BYTES = 64 * 1024;
/** A server's answer to a request for TLS that it accepts. */
export const TAKES_TLS: number = "S".charCodeAt(0);

/** A script's line on a socket. */
export interface SocketLine extends ScriptLine {
  /** What was read beyond the last message. */
  unread(): RawText;
}

/** Runs a script in place of the relay. It may take `startup_timeout`, and must set the next stage itself. */
export function runSessionScript(
  loop: RouterLoop,
  session: RouterSession,
  stage: SessionStage,
  script: RouterScript<void>,
): void {
  session.stage = stage;
  session.script = script;
  session.deadlineMs = loop.nowMs + loop.settings.startupTimeoutMs;
  loop.isCalm = false;
  setPollInterest(loop, session.client, 0);
  if (session.server) setPollInterest(loop, session.server, 0);
  resumeScript(loop, session);
}

/** Lets a session's script go on. With a failure, the call in which it waits throws that. */
export function resumeScript(
  loop: RouterLoop,
  session: RouterSession,
  failure?: string,
): void {
  const { script } = session;
  if (script === null) return;
  try {
    const { done } = failure === undefined
      ? script.next()
      : script.throw(new Error(failure));
    if (done && session.script === script) session.script = null;
  } catch (error) {
    closeRouterSession(loop, session);
    logRateLimited(loop, "info", "The router closed a session", {
      client: session.from,
      detail: messageOf(error),
    });
  }
}

/** Handles the events of a socket whose session has a script. */
export function onScriptEvents(
  loop: RouterLoop,
  session: RouterSession,
  end: Endpoint,
  events: number,
): void {
  // A script that waits for this socket meets its end by itself.
  if (end.interest !== 0) return resumeScript(loop, session);
  if ((events & (POLL_EVENT.broken | POLL_EVENT.hungUp)) === 0) return;
  if (end === session.client) closeRouterSession(loop, session);
  else resumeScript(loop, session, "the server has closed the connection");
}

/** Waits for an event of one socket. */
export function* untilSocketEvent(
  loop: RouterLoop,
  end: Endpoint,
  event: "readable" | "writable",
): RouterScript<void> {
  setPollInterest(loop, end, POLL_EVENT[event]);
  yield;
  setPollInterest(loop, end, 0);
}

function* receiveSome(
  loop: RouterLoop,
  end: Endpoint,
  buffer: Uint8Array,
): RouterScript<number> {
  for (;;) {
    const got = loop.sockets.receive(end.fd, buffer);
    if (got > 0) return got;
    if (got !== -1) throw new Error("the connection was lost");
    yield* untilSocketEvent(loop, end, "readable");
  }
}

function* sendAll(
  loop: RouterLoop,
  end: Endpoint,
  bytes: Uint8Array,
): RouterScript<void> {
  for (let rest = bytes;;) {
    const sent = loop.sockets.send(end.fd, rest, rest.length);
    if (sent < 0) throw new Error("the connection was lost");
    if (sent === rest.length) return;
    rest = rest.subarray(sent);
    yield* untilSocketEvent(loop, end, "writable");
  }
}

/** Makes a script's line to a session's client or server. */
export function openSocketLine(
  loop: RouterLoop,
  { client }: RouterSession,
  end: Endpoint,
): SocketLine {
  let left = end === client ? MAX_CLIENT_BYTES : MAX_SERVER_BYTES;
  let unread = "";
  function* fill(size: number): RouterScript<void> {
    if (size < HEADER_BYTES) throw new Error("a message has a wrong length");
    while (unread.length < size) {
      const got = yield* receiveSome(loop, end, loop.buffer);
      if ((left -= got) < 0) throw new Error("too much data has come");
      unread += rawTextOf(loop.buffer, 0, got);
    }
  }
  return {
    unread: () => unread,
    send: (text) => sendAll(loop, end, bytesOfRawText(text)),
    *receive(): ReturnType<ScriptLine["receive"]> {
      yield* fill(HEADER_BYTES);
      const size = 1 + rawIntegerAt(unread, 1);
      yield* fill(size);
      const body = unread.slice(HEADER_BYTES, size);
      const type = unread.charAt(0);
      unread = unread.slice(size);
      return { type, body };
    },
  };
}

/** Makes the TLS handshake: with a client whose first bytes were read, or with the server of this name. */
export function* handshakeTls(
  loop: RouterLoop,
  end: Endpoint,
  peer: Uint8Array | string,
): RouterScript<void> {
  loop.sockets.startTls(end.fd, peer);
  for (;;) {
    const awaited = loop.sockets.handshake(end.fd);
    if (awaited === "done") return;
    yield* untilSocketEvent(loop, end, awaited);
  }
}

/** Asks a server for TLS. The handshake comes next. */
export function* requestTls(
  loop: RouterLoop,
  server: Endpoint,
): RouterScript<void> {
  yield* sendAll(loop, server, encodeSslRequest());
  const answer = new Uint8Array(1);
  yield* receiveSome(loop, server, answer);
  if (answer[0] !== TAKES_TLS) throw new Error("the server declines TLS");
}

/** Asks the main thread, and waits for its answer. */
export function* awaitAnswer(
  loop: RouterLoop,
  session: RouterSession,
  question: LoopQuestion,
): RouterScript<string | null> {
  const { script } = session;
  const answers: (string | null)[] = [];
  askMainThread(loop, question, (answer) => {
    answers.push(answer);
    if (session.script === script) resumeScript(loop, session);
  });
  while (answers.length === 0) yield;
  return answers[0] ?? null;
}

/** Returns the lookup of a role's stored password on a session's server. */
export function verifierLookup(
  loop: RouterLoop,
  session: RouterSession,
  user: string,
): FindVerifier {
  const member = session.target?.member ?? 0;
  return function* (proof): ReturnType<FindVerifier> {
    const question = { kind: "verifier", member, user, proof } as const;
    const verifier = yield* awaitAnswer(loop, session, question);
    if (verifier !== null) return verifier || null;
    throw new Error(`the agent of node ${member} does not answer; try again`);
  };
}
