import { messageOf, present } from "../../../base/mod.ts";
import type { Epoch } from "../../../pg/cluster/mod.ts";
import type { RoutingTarget } from "../route_table.ts";
import { unloggedObstacle } from "../scripts/database_facts.ts";
import {
  rebuildSession,
  type SessionSnapshot,
} from "../scripts/inspect_session.ts";
import {
  MoveObstacle,
  MoveRefusal,
  type RouterScript,
  ServerRefusal,
} from "../scripts/line.ts";
import { logInAgain } from "../scripts/log_in.ts";
import {
  encodeRawMessage,
  type RawMessage,
  type RawText,
} from "../wire/framing.ts";
import { unnamedStatementOf } from "../wire/frontend_parser.ts";
import { lowerAscii } from "../wire/hidden_state.ts";
import {
  judgeClient,
  openServerEndpoint,
  READ_ONLY_SETTING,
  startupPacketFor,
} from "./connecting.ts";
import {
  endUnmovedSession,
  inspectIdleSession,
  isSessionIdle,
  knownObstacle,
  parkSession,
  snapshotOfSession,
} from "./holding.ts";
import { resumeRelay } from "./relay.ts";
import {
  awaitAnswer,
  handshakeTls,
  openSocketLine,
  requestTls,
  runSessionScript,
  untilSocketEvent,
  verifierLookup,
} from "./script_runner.ts";
import {
  disconnectServer,
  type Endpoint,
  logRateLimited,
  type RouterLoop,
  type RouterSession,
} from "./state.ts";
import { chooseTarget } from "./stats.ts";

/** How many sessions a loop restores at a time. Those whose clients do not wait leave the processors to the others. */
const MAX_RESTORING = { wanted: 32, idle: 2 };
const RETRY_MS = 50;
/** The server starts, stops, or has no free connection. */
const PASSING_CODES: readonly string[] = ["57P01", "57P02", "57P03", "53300"];
/** A server that has just opened may not have loaded its rules yet. */
const NO_RULE_CODE = "28000";

/** How long a session waits to learn what its former primary had in its unlogged relations. */
const UNLOGGED_WAIT_MS = 2000;
/** A standby that has just come back may leave again. */
const SETTLED_MS = 1000;
/** For so long after a change of the standbys, readers are spread over them. Later, differences are the clients' own. */
const SPREAD_MS = 60_000;
/** The client waits meanwhile, so a standby that is slow to answer or to replay gets no more time. */
const MOVE_TIMEOUT_MS = 1000;
/** The pause before a session that could not move is tried again. */
const RETURN_RETRY_MS = 10_000;
const MAX_RETURNING = 4;
const TERMINATE = new TextEncoder().encode("X\0\0\0\x04");

/** The files that had content when a session's primary stopped: none if they are kept, null if that is unknown. */
function lostUnloggedFiles(
  { table }: RouterLoop,
  epoch: Epoch,
): readonly string[] | null {
  if (epoch === 0 || table.keptUnlogged.includes(epoch)) return [];
  return table.unlogged.find((one) => one.epoch === epoch)?.filled ?? null;
}

function awaitsUnloggedReport(
  loop: RouterLoop,
  session: RouterSession,
): boolean {
  const facts = snapshotOfSession(session)?.facts;
  return !!facts && loop.nowMs - loop.primarySinceMs < UNLOGGED_WAIT_MS &&
    lostUnloggedFiles(loop, session.readable?.move?.epoch ?? 0) === null &&
    unloggedObstacle(facts, null) !== null;
}

/** Begins to restore parked sessions, first those whose clients wait. */
export function restoreParkedSessions(loop: RouterLoop): void {
  const all = [...loop.moving];
  const parked = all.filter(({ stage, retryMs }) =>
    stage === "parked" && retryMs <= loop.nowMs
  );
  const isWanted = ({ readable }: RouterSession): boolean =>
    readable?.move?.isWanted === true;
  let restoring = all.filter(({ stage }) => stage === "restoring").length;
  for (const session of parked.sort((a, b) => +isWanted(b) - +isWanted(a))) {
    const target = chooseTarget(loop, session);
    if (target === null) session.failed = [];
    else if (awaitsUnloggedReport(loop, session)) continue;
    else if (
      restoring >= MAX_RESTORING[isWanted(session) ? "wanted" : "idle"]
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
    const obstacle = knownObstacle(loop, session) ??
      unloggedObstacle(snapshot.facts, lostUnloggedFiles(loop, move.epoch)) ??
      (yield* moveSession(loop, session, target, snapshot));
    if (obstacle) endUnmovedSession(loop, session, obstacle);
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
  if (session.hasTls) {
    yield* requestTls(loop, server);
    yield* handshakeTls(loop, server, target.name);
  }
  session.deadlineMs = deadlineMs;
  return server;
}

/** Logs in at a target and rebuilds the session there. If it is the same as before, it goes on; else this says why not. */
function* moveSession(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
  snapshot: SessionSnapshot,
): RouterScript<MoveObstacle | null> {
  const readable = present(session.readable, "a moving session's messages");
  const parser = present(session.parser, "a moving session's answers");
  const { login, credential, frontend } = readable;
  const { member, epoch } = target;
  const end = yield* connectAgain(loop, session, target);
  const verdict = judgeClient(
    loop,
    session,
    session.hasTls ? "tls" : "none",
    login,
  );
  if (verdict.kind === "refused") throw new MoveRefusal(verdict.why);
  if (verdict.needsProof && credential?.kind === "none") {
    throw new MoveRefusal("pg_hba.conf now asks for a password");
  }
  const { lsn } = snapshot;
  // The session must not see an older state than it has seen.
  const isBehind = epoch === 0 &&
    (yield* awaitAnswer(loop, session, { kind: "replay", member, lsn })) ===
      null;
  if (isBehind) throw new Error(`node ${member} is too far behind`);
  const server = openSocketLine(loop, session, end);
  const parameters = new Map<RawText, RawText>();
  const onOther = ({ type, body }: RawMessage): void => {
    const [name = "", value = ""] = body.split("\0", 2);
    if (type === "S") parameters.set(name, value);
  };
  const backendKey = yield* logInAgain(server, {
    startup: startupPacketFor(session, readable),
    credential: credential ?? { kind: "other" },
    serverHash: loop.sockets.certificateHash(end.fd),
    findVerifier: verifierLookup(loop, session, login?.user ?? ""),
    onOther,
  });
  const obstacle = yield* rebuildSession(server, {
    snapshot,
    unnamed: unnamedStatementOf(frontend) ?? "",
    exempt: session.portKind === "read_only" ? READ_ONLY_SETTING : null,
    onOther,
  });
  if (obstacle) return obstacle;
  for (const [name, value] of parameters) {
    if (parser.parameters.get(name) === value) continue;
    parser.parameters.set(name, value);
    readable.untold += encodeRawMessage({
      type: "S",
      body: `${name}\0${value}\0`,
    });
  }
  readable.backendKey = backendKey;
  readable.mayMissSequence = snapshot.facts.sequenceReader !== null;
  readable.carried = snapshot.settings.own.map(([name]) => lowerAscii(name))
    .filter((name) => name.includes("."));
  readable.move = readable.inspected = null;
  parser.errors = [];
  session.failed = [];
  loop.moving.delete(session);
  loop.counters.moved += 1;
  resumeRelay(loop, session, end, server.unread());
  return null;
}

// Moves idle readers to the standby on which they belong. A session keeps its connection until it has the new one, so
// one that can't move stays where it is.

/** Begins to move some readers that are on the primary, on a drained member, or on a standby with more than its share. */
export function returnReaders(loop: RouterLoop): void {
  const { table: { standbys, drained, stop }, nowMs } = loop;
  const sinceMs = nowMs - loop.standbysSinceMs;
  if (standbys.length === 0 || stop !== null || loop.round !== null) return;
  const readers = [...loop.sessions].filter(({ portKind, target }) =>
    portKind === "read_only" && target !== null
  );
  const load = ({ member }: RoutingTarget): number =>
    readers.filter(({ target }) => target?.member === member).length;
  const loads = new Map(standbys.map((one) => [one.member, load(one)]));
  let left = MAX_RETURNING -
    readers.filter(({ stage }) => stage === "inspecting").length;
  for (const session of readers) {
    const { member, epoch } = present(session.target, "a reader's server");
    const least = Math.min(...loads.values());
    const isMisplaced = epoch > 0 || drained.includes(member) ||
      sinceMs < SPREAD_MS && (loads.get(member) ?? 0) > least + 1;
    if (
      !isMisplaced || session.retryMs > nowMs || knownObstacle(loop, session)
    ) continue;
    loop.isCalm = false;
    const target = standbys.find((one) => loads.get(one.member) === least);
    if (
      !target || left <= 0 || sinceMs < SETTLED_MS || !isSessionIdle(session)
    ) continue;
    left -= 1;
    loads.set(target.member, least + 1);
    if (loads.has(member)) loads.set(member, (loads.get(member) ?? 0) - 1);
    session.retryMs = nowMs + RETURN_RETRY_MS;
    runSessionScript(
      loop,
      session,
      "inspecting",
      returnReader(loop, session, target),
    );
  }
}

function* returnReader(
  loop: RouterLoop,
  session: RouterSession,
  target: RoutingTarget,
): RouterScript<void> {
  const former = present(session.server, "an idle session's server");
  const formerTarget = session.target;
  const { found, forClient } = yield* inspectIdleSession(
    loop,
    session,
    new Map(),
  );
  const stays = found instanceof MoveObstacle || forClient !== "" ||
    unloggedObstacle(found.facts, null);
  if (stays) return resumeRelay(loop, session, former, forClient);
  session.formerServer = former;
  session.server = null;
  session.deadlineMs = loop.nowMs + MOVE_TIMEOUT_MS;
  let hasMoved: boolean;
  try {
    hasMoved = (yield* moveSession(loop, session, target, found)) === null;
  } catch (error) {
    hasMoved = false;
    logRateLimited(loop, "debug", "A reader stays on its server", {
      client: session.from,
      detail: messageOf(error),
    });
  }
  if (session.formerServer === null) return;
  session.formerServer = null;
  if (hasMoved) {
    session.retryMs = 0;
    loop.sockets.send(former.fd, TERMINATE, TERMINATE.length);
    return loop.poller.remove(former.fd);
  }
  disconnectServer(loop, session);
  session.server = former;
  session.target = formerTarget;
  resumeRelay(loop, session, former, "");
}
