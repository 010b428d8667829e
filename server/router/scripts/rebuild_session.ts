import { quoteIdentifier } from "../../../base/mod.ts";
import {
  encodeRawMessage,
  type RawMessage,
  type RawText,
} from "../wire/mod.ts";
import type { SessionSnapshot } from "./inspect_session.ts";
import {
  encodeParse,
  encodeStatement,
  receiveAnswer,
  type RouterScript,
  type ScriptLine,
  SYNC_MESSAGE,
} from "./line.ts";

const SET = "select pg_catalog.set_config($1, $2, false)";

/**
 * Sets up a new session like an earlier one. It runs no statement of the client: it only prepares them.
 *
 * @param server The new session.
 * @param snapshot The state of the earlier one.
 * @param unnamed The body of the client's last Parse without a name; empty for none.
 * @param onOther Receives notifications and parameter changes.
 * @throws {ServerRefusal} If the server refuses a setting or a statement.
 */
export function* rebuildSession(
  server: ScriptLine,
  { settings, statements, channels }: SessionSnapshot,
  unnamed: RawText,
  onOther: (message: RawMessage) => void,
): RouterScript<void> {
  const messages = [
    ...settings.map((setting) => encodeStatement(SET, setting)),
    ...statements.map((one) =>
      one.kind === "sql"
        ? encodeStatement(one.text)
        : encodeParse(one.name, one.text, one.types)
    ),
    ...channels.map((name) =>
      encodeStatement(`listen ${quoteIdentifier(name)}`)
    ),
    SYNC_MESSAGE,
    ...unnamed === ""
      ? []
      : [encodeRawMessage({ type: "P", body: unnamed }), SYNC_MESSAGE],
  ];
  yield* server.send(messages.join(""));
  const { error } = yield* receiveAnswer(server, onOther);
  if (error) throw error;
  // An error is ignored: the earlier server may have refused that statement too, or its table is gone since.
  if (unnamed !== "") yield* receiveAnswer(server, onOther);
}
