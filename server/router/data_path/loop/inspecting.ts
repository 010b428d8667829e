/**
 * Determines whether a session can move, from three sources: the traffic that was relayed, a search of its database,
 * and queries that the router runs in the idle session.
 *
 * @module
 */
import { invariant, present } from "../../../../base/mod.ts";
import { encodeRawMessage, type RawText } from "../../../../pg/protocol/mod.ts";
import type { Socket } from "../io/sockets.ts";
import { type DatabaseMoveFacts, MOVE_SETTING } from "../scripts/database_facts.ts";
import type { RouterScript } from "../scripts/exchange.ts";
import { inspectSession, type SessionSnapshot } from "../scripts/inspect_session.ts";
import { MoveBlocker } from "../scripts/move_blocker.ts";
import { codeOf } from "../wire/framing.ts";
import { lowerAscii } from "../wire/sql_patterns.ts";
import type { Search, Session } from "../state/session.ts";

/** How many searches a loop asks for at a time. */
const MAX_SEARCHING = 16;
/** Captures what may be the name of a setting in a startup packet, also within `options`. */
const STARTUP_SETTING = /(?<![\w.])([\w.]+)[=\0]/g;
const NOTIFICATION = codeOf("A");

/** Returns the finished search of a session's database, or null. The first call starts it. */
export function searchFor({ loop, readable, target }: Session, member = target?.member ?? 0): Search | null {
  const database = readable?.login.database ?? "";
  const key = `${member}\0${database}`;
  const existing = loop.searches.get(key);
  if (existing) return existing.result.kind === "pending" ? null : existing;
  if (loop.pendingSearches >= MAX_SEARCHING) return null;

  const search: Search = { key, startedMs: loop.nowMs, result: { kind: "pending" } };
  loop.searches.set(key, search);
  loop.pendingSearches += 1;
  loop.ask({ kind: "search", member, database }, (answer) => {
    loop.pendingSearches -= 1;
    search.result = parseSearchResult(answer);
  });
  return null;
}

function parseSearchResult(answer: string | null): Search["result"] {
  if (answer === null) return { kind: "failed", reason: "no node answers" };
  const parsed: DatabaseMoveFacts | string = JSON.parse(answer);
  return typeof parsed === "string" ? { kind: "failed", reason: parsed } : { kind: "done", facts: parsed };
}

/** Why a session can't move, as far as that is known without querying it; null if nothing is known. */
export function knownBlocker({ readable }: Session): MoveBlocker | null {
  if (readable === null) return new MoveBlocker("encrypted");
  const { login, credential, frontend, backend, inspected } = readable;
  if (frontend.framing.isInvalid) return new MoveBlocker("unreadable");
  if (frontend.hasUnread) return new MoveBlocker("unreadable", "it has sent a statement during its login");
  if (login.isReplication) return new MoveBlocker("replication");
  if (credential?.kind === "other") return new MoveBlocker("login");
  // More may follow than an inspection could keep for the client.
  if (backend.framing.type === NOTIFICATION) return new MoveBlocker("listener");
  const command = frontend.notes?.markers.get("command");
  if (command) return new MoveBlocker("backend_state", command);
  return inspected instanceof MoveBlocker ? inspected : null;
}

/** The state of a session that was inspected and can move; else null. */
export function snapshotOfSession({ readable }: Session): SessionSnapshot | null {
  const inspected = readable?.inspected ?? null;
  return inspected instanceof MoveBlocker ? null : inspected;
}

/** The outcome of {@linkcode inspectIdleSession}. */
interface Inspection {
  /** Null if the inspection must be repeated, because the search is outdated or a table is locked. */
  readonly result: SessionSnapshot | MoveBlocker | null;
  /** The messages that the server has sent for the client meanwhile. */
  readonly forClient: RawText;
}

function blocked(reason: MoveBlocker["reason"], cause?: string): Inspection {
  return { result: new MoveBlocker(reason, cause), forClient: "" };
}

/** Queries an idle session's state, unless its database or its past statements already rule out a move. */
export function* inspectIdleSession(
  session: Session,
  socket: Socket,
  search: Search,
  purpose: "survey" | "move",
): RouterScript<Inspection> {
  const { loop } = session;
  const { startup, carriedSettings, hasStyleChanged, frontend, backend } = present(
    session.readable,
    "an idle session's messages",
  );
  invariant(search.result.kind !== "pending", "a session is inspected after its database was searched");
  if (search.result.kind === "failed") return blocked("unsearched", search.result.reason);
  const { facts } = search.result;
  const [databaseBlocker] = facts.obstacles;
  if (databaseBlocker) return blocked(databaseBlocker.reason, databaseBlocker.cause);

  // A function may have changed a custom setting from the startup packet, which PostgreSQL does not list either.
  const notes = frontend.ensureNotes();
  for (const [, name = ""] of lowerAscii(startup).matchAll(STARTUP_SETTING)) notes.noteName(name);
  if (notes.markers.has("command")) return blocked("backend_state", notes.markers.get("command"));

  // The search returns names in UTF-8, which a session with another encoding would misread.
  const isMisencoded = backend.parameters.get("client_encoding") !== "UTF8" &&
    /[\x80-\xff]/.test(facts.settings.join());
  const hasUnknownNames = notes.markers.has("computed") && !facts.isListComplete;
  if (isMisencoded || hasUnknownNames) return blocked("computed_setting");

  const names = [
    MOVE_SETTING,
    ...facts.settings,
    ...notes.settings,
    ...loop.settings.sessionSettings,
    ...carriedSettings,
  ];
  const presetOf = (user: string) => facts.movePresets.findLast(({ role }) => role === user);
  const server = session.connectionTo(socket);
  const result = yield* inspectSession(server, {
    facts,
    movePreset: (presetOf(session.user) ?? presetOf(""))?.value,
    names: [...new Set(names)].join(),
    hasStyleChanged: hasStyleChanged || notes.markers.has("hidden_style"),
    frontend,
    isSurvey: purpose === "survey",
    mayBeNewer: session.lastTrafficMs > search.startedMs,
    hadCursor: !!loop.round?.cursors.has(session),
  });
  if (result === null && loop.searches.get(search.key) === search) loop.searches.delete(search.key);

  const messages = server.asyncMessages.map(({ type, body }) => encodeRawMessage(type, body));
  return { result, forClient: messages.join("") + server.unread };
}

/** Whether a session has a transaction, a request or a held cursor whose end the router can detect. */
export function isWorking(session: Session): boolean {
  const { stage, readable, holdsLoginSlot, isIdle, loop: { round } } = session;
  if (stage !== "open" || holdsLoginSlot || !readable || readable.login.isReplication) return false;
  return !isIdle || !!round?.cursors.has(session);
}
