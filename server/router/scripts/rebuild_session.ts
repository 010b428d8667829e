import {
  decodeRawText,
  encodeRawMessage,
  type RawMessage,
  type RawText,
} from "../wire/mod.ts";
import {
  isStaleStatementError,
  type SessionSnapshot,
  type SessionStatement,
} from "./inspect_session.ts";
import {
  CLOSE_OWN_STATEMENT,
  encodeParse,
  encodeStatement,
  receiveAnswer,
  type RouterScript,
  type ScriptLine,
  SYNC_MESSAGE,
} from "./line.ts";
import { MoveObstacle } from "./obstacles.ts";
import {
  differingSettings,
  SESSION_SETTINGS,
  sessionSettingsOf,
} from "./session_settings.ts";

/** The error of a stale statement's stand-in has this text. */
export const STALE_STATEMENT = "pgraft: prepare this statement again";

const SET = "select pg_catalog.set_config($1, $2, false)";

/** A stale statement keeps its name, which the client may still deallocate, and fails whenever it is executed. */
function encodePrepare({ kind, name, text, types }: SessionStatement): RawText {
  const standIn =
    `select '${STALE_STATEMENT}'::pg_catalog.text::pg_catalog.int4`;
  const message = kind === "sql"
    ? encodeStatement(text)
    : encodeParse(name, kind === "stale" ? standIn : text, types);
  return message + SYNC_MESSAGE + (kind === "sql" ? CLOSE_OWN_STATEMENT : "");
}

/** What {@linkcode rebuildSession} needs. */
export interface SessionRebuild {
  readonly snapshot: SessionSnapshot;
  /** The body of the client's last Parse without a name; empty for none. */
  readonly unnamed: RawText;
  /** A setting that the router itself decides on this server, so that it is neither set nor compared. */
  readonly exempt: string | null;
  /** Receives parameter changes. */
  readonly onOther: (message: RawMessage) => void;
}

/**
 * Sets up a new session like an earlier one, and checks that its settings are the same. It runs no statement of the
 * client: it only prepares them.
 *
 * @returns Why the new session is not like the earlier one; null if it is.
 * @throws {ServerRefusal} If the server refuses a setting.
 */
export function* rebuildSession(
  server: ScriptLine,
  { snapshot: { settings, statements, names }, unnamed, exempt, onOther }:
    SessionRebuild,
): RouterScript<MoveObstacle | null> {
  const own = settings.own.filter(([name]) => name !== exempt);
  yield* server.send([
    ...own.map((setting) => encodeStatement(SET, setting)),
    SYNC_MESSAGE,
    ...statements.map(encodePrepare),
    ...unnamed === ""
      ? []
      : [encodeRawMessage({ type: "P", body: unnamed }), SYNC_MESSAGE],
    CLOSE_OWN_STATEMENT,
    encodeStatement(SESSION_SETTINGS, [names]),
    SYNC_MESSAGE,
  ].join(""));
  const { error } = yield* receiveAnswer(server, onOther);
  if (error) throw error;
  // The former server does not check a statement without a result until it is executed.
  const stale: SessionStatement[] = [];
  for (const statement of statements) {
    const { error } = yield* receiveAnswer(server, onOther);
    if (error && !isStaleStatementError(error.code)) throw error;
    if (error) stale.push({ ...statement, kind: "stale" });
  }
  // An error is ignored: the earlier server may have refused that statement too, or its table is gone since.
  if (unnamed !== "") yield* receiveAnswer(server, onOther);
  const rebuilt = yield* receiveAnswer(server, onOther);
  if (rebuilt.error) throw rebuilt.error;
  for (const statement of stale) {
    yield* server.send(encodePrepare(statement));
    const { error } = yield* receiveAnswer(server, onOther);
    if (error) throw error;
  }
  const others = differingSettings(settings, sessionSettingsOf(rebuilt.rows))
    .filter((name) => name !== exempt);
  return others.length === 0
    ? null
    : new MoveObstacle("defaults", decodeRawText(others.join(", ")));
}
