/**
 * A move can't keep a backend's process ID, its `currval`, or a prepared statement that no longer fits the schema. Most
 * clients never notice. This is what happens when one does.
 *
 * @module
 */
import { isCancellingRole } from "../routes/mod.ts";
import { STALE_STATEMENT } from "../scripts/mod.ts";
import {
  type ClientRefusal,
  encodeClientRefusal,
  encodeRawMessage,
  rawIntegerAt,
  type RawText,
  rawTextOf,
  type StatementNotes,
} from "../wire/mod.ts";
import { askMainThread, type RouterLoop, type RouterSession } from "./state.ts";
import { terminateSession } from "./termination.ts";

/** The routine field of PostgreSQL's error that `currval` or `lastval` is not defined yet. */
const NO_SEQUENCE_VALUE = /\0C55000\0[^]*\0R(?:currval_oid|lastval)\0/;
/** Drivers know this error by its code and routine, and prepare the statement again. */
const STALE_PLAN = encodeRawMessage({
  type: "E",
  body: "SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0" +
    "DThe statement no longer fitted the schema when the session moved to another server.\0RRevalidateCachedQuery\0\0",
});

/** Ends a moved session that asks for a sequence's value. */
export const LOST_SEQUENCE_VALUE: ClientRefusal = {
  code: "57P01",
  message:
    "pgraft: this session has moved to another server, which does not have its currval() and lastval()",
  hint: "Connect again. Earlier statements have had their effect.",
};

/**
 * Amends the errors in a moved session's answer.
 *
 * @param text What the server has sent.
 * @param errors The offsets of its errors.
 * @returns What the client gets, and whether the session must end after that.
 */
export function amendErrors(
  text: RawText,
  errors: readonly number[],
): { text: RawText; isLost: boolean } {
  let [amended, copied] = ["", 0];
  for (const start of errors) {
    const end = start + 1 + rawIntegerAt(text, start + 1);
    const error = text.slice(start, end);
    if (NO_SEQUENCE_VALUE.test(error)) {
      const fatal = rawTextOf(encodeClientRefusal(LOST_SEQUENCE_VALUE));
      return {
        text: amended + text.slice(copied, start) + fatal,
        isLost: true,
      };
    }
    if (!error.includes(STALE_STATEMENT)) continue;
    amended += text.slice(copied, start) + STALE_PLAN;
    copied = end;
  }
  return { text: amended + text.slice(copied), isLost: false };
}

/** Acts on what a client's statement has just said, before a server gets it. */
export function checkStatementNotes(
  loop: RouterLoop,
  session: RouterSession,
  notes: StatementNotes,
): void {
  const user = session.readable?.login?.user ?? "";
  const { readsSequence, catchesErrors, cancelsByPid } = notes;
  notes.readsSequence = notes.catchesErrors = notes.cancelsByPid = false;
  // A procedure may catch the error, so nothing would show that the value is gone.
  if (
    readsSequence && session.readable?.backendKey ||
    catchesErrors && session.readable?.mayMissSequence
  ) {
    return terminateSession(loop, session, "lost_state", LOST_SEQUENCE_VALUE);
  }
  if (
    !cancelsByPid || loop.reportedRoles.has(user) ||
    isCancellingRole(loop.table, user)
  ) return;
  loop.reportedRoles.add(user);
  askMainThread(
    loop,
    { kind: "cancelling_role", user },
    () => loop.reportedRoles.delete(user),
  );
}
