/**
 * Finds out whether a session can move: from what has passed through it, from its database, and by asking it.
 *
 * @module
 */
import { present } from "../../../../base/mod.ts";
import { encodeRawMessage, type RawText } from "../../../../pg/protocol/mod.ts";
import { MOVE_SETTING } from "../scripts/database_facts.ts";
import { inspectSession, type SessionSnapshot } from "../scripts/inspect_session.ts";
import { MoveObstacle, type RouterScript } from "../scripts/exchange.ts";
import { HiddenState } from "../wire/hidden_state.ts";
import { codeOf } from "../wire/parsers.ts";
import { lowerAscii } from "../wire/sql_patterns.ts";
import type { Socket } from "../io/sockets.ts";
import type { Search, Session } from "./state.ts";

/** How many searches a loop asks for at a time. */
const MAX_SEARCHING = 16;
const NOTIFICATION = codeOf("A");

/** The search for a session's database. Null until it has ended; the first call begins it. */
export function searchFor({ loop, readable, target }: Session, member = target?.member ?? 0): Search | null {
  const database = readable?.login.database ?? "";
  const key = `${member}\0${database}`;
  const known = loop.searches.get(key);
  if (known || loop.searching >= MAX_SEARCHING) return known?.facts ? known : null;
  const search: Search = { key, askedMs: loop.nowMs, facts: null };
  loop.searches.set(key, search);
  loop.searching += 1;
  loop.ask({ kind: "search", member, database }, (answer) => {
    loop.searching -= 1;
    search.facts = answer === null ? "no node answers" : JSON.parse(answer);
  });
  return null;
}

/** Why a session can't move, as far as that is known without querying it; null if nothing is known. */
export function knownObstacle({ readable }: Session): MoveObstacle | null {
  if (readable === null) return new MoveObstacle("encrypted");
  const { login, credential, frontend, backend, inspected } = readable;
  if (frontend.framing.isLost) return new MoveObstacle("unreadable");
  if (frontend.hasUnread) return new MoveObstacle("unreadable", "it has sent a statement during its login");
  if (login.isReplication) return new MoveObstacle("replication");
  if (credential?.kind === "other") return new MoveObstacle("login");
  // More may follow than an inspection could keep for the client.
  if (backend.framing.type === NOTIFICATION) return new MoveObstacle("listener");
  const command = frontend.notes?.words.get("command");
  if (command) return new MoveObstacle("backend_state", command);
  return inspected instanceof MoveObstacle ? inspected : null;
}

/** The state of a session that was inspected and can move; else null. */
export function snapshotOfSession({ readable }: Session): SessionSnapshot | null {
  const inspected = readable?.inspected ?? null;
  return inspected instanceof MoveObstacle ? null : inspected;
}

/**
 * Queries an idle session's state. Also returns the messages that the server has sent for the client meanwhile. It finds
 * nothing if the database must be searched again first.
 */
export function* inspectIdleSession(
  session: Session,
  socket: Socket,
  search: Search,
  isSurvey: boolean,
): RouterScript<{ found: SessionSnapshot | MoveObstacle | null; forClient: RawText }> {
  const { loop } = session;
  const { startup, carried, hasNewStyle, frontend, backend } = present(session.readable, "an idle session's messages");
  const facts = present(search.facts, "the result of a search");
  const refused = (reason: MoveObstacle["reason"], cause?: string) => ({
    found: new MoveObstacle(reason, cause),
    forClient: "",
  });
  if (typeof facts === "string") return refused("unsearched", facts);
  if (facts.obstacles[0]) return refused(facts.obstacles[0].reason, facts.obstacles[0].cause);
  // A custom setting from the startup packet may be changed later by a function, and is listed nowhere either.
  const notes = frontend.notes ??= new HiddenState();
  for (const [, name = ""] of lowerAscii(startup).matchAll(/(?<![\w.])([\w.]+)[=\0]/g)) notes.noteName(name);
  const isGarbled = backend.parameters.get("client_encoding") !== "UTF8" && /[\x80-\xff]/.test(facts.settings.join());
  if (notes.words.has("command")) return refused("backend_state", notes.words.get("command"));
  if (isGarbled || notes.words.has("computed") && !facts.isListComplete) return refused("computed_setting");
  const names = [
    MOVE_SETTING,
    ...facts.settings,
    ...notes.settings,
    ...loop.settings.sessionSettings,
    ...carried,
  ];
  const presetOf = (user: string) => facts.movePresets.findLast(({ role }) => role === user);
  const server = session.lineTo(socket);
  const found = yield* inspectSession(server, {
    facts,
    movePreset: (presetOf(session.user) ?? presetOf(""))?.value,
    names: [...new Set(names)].join(),
    hasNewStyle: hasNewStyle || notes.words.has("hidden_style"),
    frontend,
    isSurvey,
    mayBeNewer: session.lastTrafficMs > search.askedMs,
    hadCursor: !!loop.round?.cursors.has(session),
  });
  if (found === null && loop.searches.get(search.key) === search) loop.searches.delete(search.key);
  const others = server.others.map(({ type, body }) => encodeRawMessage(type, body));
  return { found, forClient: others.join("") + server.unread };
}
