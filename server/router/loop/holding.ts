import { present } from "../../../base/mod.ts";
import { isCancellingRole } from "../route_table.ts";
import { filledFilesOf, unloggedObstacle } from "../scripts/database_facts.ts";
import {
  inspectSession,
  type SessionSnapshot,
} from "../scripts/inspect_session.ts";
import { MoveObstacle, type RouterScript } from "../scripts/line.ts";
import { encodeRawMessage, type RawText } from "../wire/framing.ts";
import {
  isConversationIdle,
  unnamedStatementOf,
} from "../wire/frontend_parser.ts";
import { lowerAscii } from "../wire/hidden_state.ts";
import { HANGUP_ONLY, resumeRelay } from "./relay.ts";
import { openSocketLine, runSessionScript } from "./script_runner.ts";
import { POLL_EVENT } from "./sockets.ts";
import {
  disconnectServer,
  type InspectionRound,
  type ReadableSession,
  type RouterLoop,
  type RouterSession,
  setPollInterest,
} from "./state.ts";
import {
  outcomeHint,
  skipCancelledRequest,
  terminateSession,
} from "./termination.ts";

const SEED_OPTION = /\bseed[=\0]/i;

/** Whether the router may use a session's connection to its server: nothing is under way in either direction. */
export function isSessionIdle(session: RouterSession): boolean {
  const { stage, parser, readable, client, server } = session;
  return stage === "open" && parser !== null && readable !== null &&
    isConversationIdle(readable.frontend, parser) &&
    readable.skipped === null && client.pending === null &&
    server?.pending === null && !client.hasEnded &&
    !server.hasEnded;
}

/** Why a session can't move, as far as that is known without asking it; null if nothing is known. */
export function knownObstacle(
  { table, reportedRoles }: RouterLoop,
  { readable }: RouterSession,
): MoveObstacle | null {
  if (readable === null) return new MoveObstacle("encrypted");
  const { login, credential, frontend, inspected } = readable;
  if (login === null || frontend.isLost) return new MoveObstacle("unreadable");
  if (login.isReplication) return new MoveObstacle("replication");
  if (credential?.kind === "other") return new MoveObstacle("login");
  if (reportedRoles.has(login.user) || isCancellingRole(table, login.user)) {
    return new MoveObstacle("cancels_by_pid");
  }
  if (unnamedStatementOf(frontend) === null) {
    return new MoveObstacle("prepared_statement");
  }
  const command = frontend.notes?.command ??
    (SEED_OPTION.test(readable.startup) ? "SET seed" : null);
  if (command) return new MoveObstacle("backend_state", command);
  return inspected instanceof MoveObstacle ? inspected : null;
}

/** The state of a session that was inspected and can move; else null. */
export function snapshotOfSession(
  { readable }: RouterSession,
): SessionSnapshot | null {
  const inspected = readable?.inspected ?? null;
  return inspected instanceof MoveObstacle ? null : inspected;
}

/** Sessions with the same key find the same in their database, in the same encoding. */
function databaseKeyOf(
  { parser, target }: RouterSession,
  { login, startup }: ReadableSession,
): string {
  const who = /pgraft/i.test(startup)
    ? startup
    : `${login?.user}\0${login?.database}`;
  return `${target?.member} ${
    parser?.parameters.get("client_encoding")
  } ${who}`;
}

/** Asks an idle session for its state. Also returns what the server has said to the client meanwhile. */
export function* inspectIdleSession(
  loop: RouterLoop,
  session: RouterSession,
  databases: InspectionRound["databases"],
): RouterScript<{ found: SessionSnapshot | MoveObstacle; forClient: RawText }> {
  const readable = present(session.readable, "an idle session's messages");
  const server = openSocketLine(
    loop,
    session,
    present(session.server, "an idle session's server"),
  );
  const key = databaseKeyOf(session, readable);
  const shared = databases.get(key) ?? { facts: null };
  databases.set(key, shared);
  let forClient = "";
  const found = yield* inspectSession(server, {
    notes: readable.frontend.notes,
    names: [
      ...loop.settings.sessionSettings,
      ...readable.carried,
      ...startupSettingNames(readable.startup),
    ],
    hasNewStyle: readable.hasNewStyle ||
      readable.frontend.notes?.hasHiddenStyle === true,
    shared,
    onOther: (message) => forClient += encodeRawMessage(message),
  });
  return { found, forClient: forClient + server.unread() };
}

/** A custom setting from the startup packet may be changed later by a function, and is listed nowhere either. */
function startupSettingNames(startup: RawText): RawText[] {
  return [...lowerAscii(startup).matchAll(/(\w+(?:\.\w+)+)[=\0]/g)].map((
    [, name = ""],
  ) => name);
}

/** Asks an idle session for its state, and notes the verdict in the round. The relay goes on afterwards. */
export function beginInspection(
  loop: RouterLoop,
  session: RouterSession,
  { verdicts, databases }: InspectionRound,
): void {
  const end = present(session.server, "an idle session's server");
  const readable = present(session.readable, "an idle session's messages");
  function* inspect(): RouterScript<void> {
    const { found, forClient } = yield* inspectIdleSession(
      loop,
      session,
      databases,
    );
    readable.inspected = found;
    verdicts.set(
      session,
      found instanceof MoveObstacle
        ? found
        : unloggedObstacle(found.facts, filledFilesOf(found.facts)) ??
          "movable",
    );
    resumeRelay(loop, session, end, forClient);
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
  resumeRelay(loop, session, server, "");
}

/** Takes its server from a session that is held or being restored. If the session can't move, it ends. */
export function parkSession(loop: RouterLoop, session: RouterSession): void {
  const { server, stage, readable } = session;
  const move = present(readable?.move, "a held session's move");
  if (stage === "held" && server) {
    const obstacle = knownObstacle(loop, session);
    if (obstacle) return endUnmovedSession(loop, session, obstacle);
    session.routingSinceMs = loop.nowMs;
  }
  if (stage === "held") session.retryMs = 0;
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
  if (session.readable?.skipped) return skipCancelledRequest(loop, session);
  if (session.readable?.move) session.readable.move.isWanted = true;
  setPollInterest(loop, session.client, 0);
}

/** Ends a session that a planned stop has met, with the reason. */
export function endUnmovedSession(
  loop: RouterLoop,
  session: RouterSession,
  why: MoveObstacle | Error,
): void {
  const message = why instanceof Error
    ? `this session could not go on with another: ${why.message}`
    : `a session that ${why.text} can't move to another`;
  terminateSession(loop, session, "not_moved", {
    code: "57P01",
    message: `pgraft: the server was stopped as planned, and ${message}`,
    hint: outcomeHint(session),
  });
}
