import { present } from "../../../base/mod.ts";
import {
  inspectSession,
  listNamedSettings,
  MOVE_OBSTACLES,
  type MoveObstacle,
  type RouterScript,
  type SessionSnapshot,
} from "../scripts/mod.ts";
import {
  bytesOfRawText,
  encodeRawMessage,
  isConversationIdle,
  rawIntegerAt,
  type RawMessage,
  type RawText,
  rawTextOf,
  readLogin,
  unnamedStatementOf,
} from "../wire/mod.ts";
import { POLL_EVENT } from "./poller.ts";
import { HANGUP_ONLY, relayText, startRelay } from "./relay.ts";
import { openSocketLine, runSessionScript } from "./script_runner.ts";
import {
  disconnectServer,
  type InspectionRound,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import { terminateSession } from "./termination.ts";

/** A held session with more notifications than this does not move. */
const MAX_UNDELIVERED_BYTES = 1024 * 1024;

/** Whether the router may use a session's connection to its server: nothing is under way in either direction. */
export function isSessionIdle(session: RouterSession): boolean {
  const { stage, parser, readable, client, server } = session;
  return stage === "open" && parser !== null && readable !== null &&
    isConversationIdle(readable.frontend, parser) &&
    client.pending === null && server?.pending === null && !client.hasEnded &&
    !server.hasEnded;
}

/** Why a session can't move, as far as that is known without asking it; null if nothing is known. */
export function knownObstacle(
  { readable }: RouterSession,
): MoveObstacle | null {
  if (readable === null) return "encrypted";
  const { isReplication, credential, frontend, inspected } = readable;
  if (isReplication) return "replication";
  if (credential?.kind === "other") return "login";
  if (frontend.isLost) return "unreadable";
  if (unnamedStatementOf(frontend) === null) return "prepared_statement";
  return frontend.notes?.obstacle ??
    (typeof inspected === "string" ? inspected : null);
}

/** The state of a session that was inspected and can move; else null. */
export function snapshotOfSession(
  { readable }: RouterSession,
): SessionSnapshot | null {
  const inspected = readable?.inspected ?? null;
  return typeof inspected === "string" ? null : inspected;
}

/** Asks an idle session for its state, and notes the verdict in the round. The relay goes on afterwards. */
export function beginInspection(
  loop: RouterLoop,
  session: RouterSession,
  { verdicts, namedSettings }: InspectionRound,
): void {
  const end = present(session.server, "an idle session's server");
  const readable = present(session.readable, "an idle session's messages");
  const server = openSocketLine(loop, session, end);
  const database = readLogin(bytesOfRawText(readable.startup))?.database ?? "";
  let forClient = "";
  const onOther = (message: RawMessage): void => {
    forClient += encodeRawMessage(message);
  };
  function* inspect(): RouterScript<void> {
    const named = namedSettings.get(database) ??
      (yield* listNamedSettings(server, onOther));
    // Other sessions may have another encoding.
    if (named && !/[\x80-\xff]/.test(named.join())) {
      namedSettings.set(database, named);
    }
    const found = named === null
      ? "unreadable"
      : yield* inspectSession(server, {
        candidates: [...named, ...readable.frontend.notes?.settings ?? []],
        carried: loop.settings.sessionSettings,
        onOther,
      });
    readable.inspected = found;
    verdicts.set(session, typeof found === "string" ? found : "movable");
    startRelay(loop, session, end);
    relayText(loop, session, forClient + server.unread(), true);
    loop.onTraffic?.(session);
  }
  runSessionScript(loop, session, "inspecting", inspect());
}

/** Stops reading an idle session, in both directions. */
export function holdSession(loop: RouterLoop, session: RouterSession): void {
  const { readable, server, target } = session;
  if (!readable || !server || !target) return;
  session.stage = "held";
  session.deadlineMs = Infinity;
  readable.move = {
    epoch: target.epoch,
    isWanted: false,
    undelivered: "",
    failures: 0,
    failure: "",
  };
  setPollInterest(loop, session.client, POLL_EVENT.readable);
  setPollInterest(loop, server, HANGUP_ONLY);
}

/** Lets a held session go on with the server that it has. */
export function releaseSession(loop: RouterLoop, session: RouterSession): void {
  const { readable, server } = session;
  if (!readable || !server) return;
  readable.move = null;
  startRelay(loop, session, server);
}

/** Returns the notifications that a held session's server has sent; null if some may be cut off. */
function takeNotifications(loop: RouterLoop, fd: number): RawText | null {
  let unread = "";
  for (let got = 1; got > 0 && unread.length <= MAX_UNDELIVERED_BYTES;) {
    got = loop.sockets.receive(fd, loop.buffer);
    if (got > 0) unread += rawTextOf(loop.buffer, 0, got);
  }
  let notifications = "";
  for (let at = 0; at < unread.length;) {
    const end = at + 1 + rawIntegerAt(unread, at + 1);
    if (end < at + 5 || end > Math.min(unread.length, MAX_UNDELIVERED_BYTES)) {
      return null;
    }
    if (unread[at] === "A") notifications += unread.slice(at, end);
    at = end;
  }
  return notifications;
}

/** Takes its server from a session that is held or being restored. If the session can't move, it ends. */
export function parkSession(loop: RouterLoop, session: RouterSession): void {
  const { server, stage, readable } = session;
  const move = present(readable?.move, "a held session's move");
  if (stage === "held" && server) {
    const undelivered = takeNotifications(loop, server.fd);
    const obstacle = knownObstacle(session) ??
      (undelivered === null ? "unreadable" : null);
    if (obstacle) return endUnmovedSession(loop, session, obstacle);
    move.undelivered = undelivered ?? "";
    session.routingSinceMs = loop.nowMs;
  }
  disconnectServer(loop, session);
  session.script = null;
  session.stage = "parked";
  session.deadlineMs = session.routingSinceMs + loop.settings.waitTimeoutMs;
  setPollInterest(
    loop,
    session.client,
    move.isWanted ? 0 : POLL_EVENT.readable,
  );
  loop.moving.add(session);
  loop.isCalm = false;
}

/** The client's data stays in the socket, so one that floods is slowed down like any other. */
export function onHeldClientEvents(
  loop: RouterLoop,
  session: RouterSession,
): void {
  if (session.readable?.move) session.readable.move.isWanted = true;
  setPollInterest(loop, session.client, 0);
}

/** Whether a request of the session has reached its server, and its answer has not come. */
export function hasUnansweredRequest(
  { parser, readable }: RouterSession,
): boolean {
  return !parser || !readable || readable.frontend.isUnsynced ||
    readable.frontend.requestCount > parser.readyCount;
}

/** Tells a client what has become of its statement. */
export function outcomeHint(session: RouterSession): string {
  return hasUnansweredRequest(session)
    ? "The outcome of the running statement is unknown. Connect again."
    : "No statement was running. Connect again.";
}

/** Ends a session that a planned stop has met, with the reason. */
export function endUnmovedSession(
  loop: RouterLoop,
  session: RouterSession,
  why: MoveObstacle | Error,
): void {
  const message = why instanceof Error
    ? `this session could not go on with another: ${why.message}`
    : `a session that ${MOVE_OBSTACLES[why]} can't move to another`;
  terminateSession(loop, session, "not_moved", {
    code: "57P01",
    message: `pgraft: the server was stopped as planned, and ${message}`,
    hint: outcomeHint(session),
  });
}
