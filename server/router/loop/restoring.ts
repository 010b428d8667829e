import { messageOf, present } from "../../../base/mod.ts";
import type { RoutingTarget } from "../routes/mod.ts";
import {
  logInAgain,
  MoveRefusal,
  rebuildSession,
  type RouterScript,
  ServerRefusal,
  type SessionSnapshot,
} from "../scripts/mod.ts";
import {
  bytesOfRawText,
  encodeRawMessage,
  type RawMessage,
  type RawText,
  readLogin,
  unnamedStatementOf,
} from "../wire/mod.ts";
import { hbaObjection, openServerEndpoint } from "./connecting.ts";
import {
  endUnmovedSession,
  parkSession,
  snapshotOfSession,
} from "./holding.ts";
import { relayText, startRelay } from "./relay.ts";
import {
  awaitAnswer,
  openSocketLine,
  requestTls,
  runSessionScript,
  untilSocketEvent,
  verifierLookup,
} from "./script_runner.ts";
import type { Endpoint, RouterLoop, RouterSession } from "./state.ts";
import { chooseTarget } from "./targets.ts";

/** How many sessions a loop restores at a time. Those whose clients do not wait leave the processors to the others. */
const MAX_RESTORING = { wanted: 32, idle: 2 };
const RETRY_MS = 50;
/** The server starts, stops, or has no free connection. */
const PASSING_CODES: readonly string[] = ["57P01", "57P02", "57P03", "53300"];
/** A server that has just opened may not have loaded its rules yet. */
const NO_RULE_CODE = "28000";

/** Whether a session listens to a channel, and is on its way to another server. */
export function isMovingListener(session: RouterSession): boolean {
  return Boolean(session.readable?.move) &&
    (snapshotOfSession(session)?.channels.length ?? 0) > 0;
}

/** Begins to restore parked sessions: first listeners, then those whose clients wait. */
export function restoreParkedSessions(loop: RouterLoop): void {
  const all = [...loop.moving];
  const parked = all.filter(({ stage, retryMs }) =>
    stage === "parked" && retryMs <= loop.nowMs
  );
  const rank = (session: RouterSession): number =>
    isMovingListener(session) ? 0 : session.readable?.move?.isWanted ? 1 : 2;
  let restoring = all.filter(({ stage }) => stage === "restoring").length;
  for (const session of parked.sort((a, b) => rank(a) - rank(b))) {
    const target = chooseTarget(loop, session, rank(session) === 0);
    if (target === null) session.failed = [];
    else if (
      restoring >= MAX_RESTORING[rank(session) < 2 ? "wanted" : "idle"]
    ) {
      if (session.readable?.move?.failures !== 0) continue;
      // It waits only for its turn.
      session.routingSinceMs = loop.nowMs;
      session.deadlineMs = loop.nowMs + loop.settings.waitTimeoutMs;
    } else {
      restoring += 1;
      runSessionScript(
        loop,
        session,
        "restoring",
        restore(loop, session, target),
      );
    }
  }
}

/** Ends a parked session whose time is up. */
export function giveUpParkedSession(
  loop: RouterLoop,
  session: RouterSession,
): void {
  const why = loop.table.why || session.readable?.move?.failure ||
    "no server took sessions in time";
  endUnmovedSession(loop, session, new Error(why));
}

function* restore(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
): RouterScript<void> {
  const readable = present(session.readable, "a parked session's messages");
  const move = present(readable.move, "a parked session's move");
  const snapshot = present(snapshotOfSession(session), "its state");
  try {
    // Clients take a lost connection as a sign to check their work. This one would get none (R36).
    if (move.epoch > 0 && snapshot.lsn > (loop.table.forks[move.epoch] ?? -1)) {
      throw new MoveRefusal("the new primary may lack some of its commits");
    }
    const server = yield* connectAgain(loop, session, target);
    const forClient = yield* rebuild(loop, session, server, snapshot);
    loop.moving.delete(session);
    loop.counters.moved += 1;
    readable.move = readable.inspected = null;
    session.failed = [];
    startRelay(loop, session, server);
    relayText(loop, session, move.undelivered + forClient, true);
  } catch (error) {
    const failure = messageOf(error);
    const isFinal = error instanceof MoveRefusal ||
      error instanceof ServerRefusal && !PASSING_CODES.includes(error.code) &&
        (error.code !== NO_RULE_CODE || move.failures > 0);
    if (isFinal) return endUnmovedSession(loop, session, new Error(failure));
    move.failures += 1;
    move.failure = failure;
    session.failed = [...session.failed, target.member];
    session.retryMs = loop.nowMs + RETRY_MS;
    parkSession(loop, session);
  }
}

function* connectAgain(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
): RouterScript<Endpoint> {
  const { deadlineMs } = session;
  const server = openServerEndpoint(loop, session, target);
  session.deadlineMs = loop.nowMs + loop.settings.connectTimeoutMs;
  if (server) yield* untilSocketEvent(loop, server, "writable");
  if (!server || !loop.sockets.isConnected(server.fd)) {
    throw new Error(`node ${target.member} can't be reached`);
  }
  if (session.hasTls) yield* requestTls(loop, server);
  session.deadlineMs = deadlineMs;
  return server;
}

/** Returns what the client must learn: the new server's parameters, and notifications. */
function* rebuild(
  loop: RouterLoop,
  session: RouterSession,
  end: Endpoint,
  snapshot: SessionSnapshot,
): RouterScript<RawText> {
  const readable = present(session.readable, "a parked session's messages");
  const { startup, credential, frontend } = readable;
  const login = readLogin(bytesOfRawText(startup));
  const encryption = session.hasTls ? "tls" : "none";
  const objection = hbaObjection(loop, session, encryption, login);
  if (objection !== null) throw new MoveRefusal(objection);
  const { member, epoch } = present(session.target, "a target");
  const { lsn } = snapshot;
  // The session must not see an older state than it has seen.
  const isBehind = epoch === 0 &&
    (yield* awaitAnswer(loop, session, { kind: "replay", member, lsn })) ===
      null;
  if (isBehind) throw new Error(`node ${member} is too far behind`);
  const server = openSocketLine(loop, session, end);
  // Only a parameter's last value is passed on. Some clients refuse the defaults that come before it.
  const parameters = new Map<RawText, RawText>();
  let notifications = "";
  const onOther = (message: RawMessage): void => {
    const [name = ""] = message.body.split("\0", 1);
    if (message.type === "S") parameters.set(name, encodeRawMessage(message));
    else notifications += encodeRawMessage(message);
  };
  const backendKey = yield* logInAgain(server, {
    startup,
    credential: credential ?? { kind: "other" },
    serverHash: loop.sockets.certificateHash(end.fd),
    findVerifier: verifierLookup(loop, session, login?.user ?? ""),
    onOther,
  });
  const unnamed = unnamedStatementOf(frontend) ?? "";
  yield* rebuildSession(server, snapshot, unnamed, onOther);
  readable.backendKey = backendKey;
  return [...parameters.values(), notifications, server.unread()].join("");
}
