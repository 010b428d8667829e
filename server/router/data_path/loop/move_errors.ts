/**
 * Rewrites the errors that a move causes: the transfer of a session to another server, as in a switchover.
 *
 * A move can't keep a backend's `currval`, or a prepared statement that no longer fits the schema. Such a stale
 * statement is replaced by a placeholder that fails when it is executed; see ../scripts/statements.ts. Most clients
 * never notice. One that does gets an error that its driver recovers from, or is disconnected with the reason.
 *
 * @module
 */
import { encodeRawMessage, rawIntegerAt, type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import { STALE_STATEMENT } from "../scripts/statements.ts";
import type { ProtocolState } from "../state/protocol_state.ts";
import { type ClientRefusal, encodeClientRefusal } from "../wire/refusal.ts";

/** The SQLSTATE (`C`) and routine (`R`) fields of the error that `currval` or `lastval` is not defined yet. */
const NO_SEQUENCE_VALUE = /\0C55000\0[^]*\0R(?:currval_oid|lastval)\0/;

/** Ends a moved session that asks for a sequence's value. */
const LOST_SEQUENCE_VALUE = {
  code: "57P01",
  message: "pgraft: currval() and lastval() are not available because this session has moved to another server",
  hint: "Reconnect to continue. Earlier statements were executed.",
} as const;

/** Ends a moved session whose client uses a stale statement a second time, or asks for its description. */
const LOST_STATEMENT: ClientRefusal = {
  code: "57P01",
  message: "pgraft: this session has moved to another server, where a prepared statement could not be restored",
  hint: LOST_SEQUENCE_VALUE.hint,
};

/**
 * A trailing ParameterDescription with only `bytea`, which statements.ts uses where it cannot know the real types. It
 * consists of `t`, a length of four bytes, a count of two, and an OID for each parameter.
 */
// deno-lint-ignore no-control-regex -- This is the type's OID.
const GUESSED_PARAMETERS = /t\0\0[^]{4}(?:\0\0\0\x11)+$/;

/** Bounds the list of statements for which a session has had a recoverable error. */
const MAX_STALE_ERRORS = 1000;

/** Drivers know this error by its code and routine, and prepare the statement again. */
const STALE_PLAN = encodeRawMessage(
  "E",
  "SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0" +
    "DThe statement no longer matched the schema when the session moved to another server.\0RRevalidateCachedQuery\0\0",
);

/**
 * Replaces the errors that a move has caused, and the description of a placeholder. If `isFatal`, the text ends with a
 * FATAL error. `response` must be what the backend parser has just parsed, because this consumes the offsets that it
 * has recorded.
 */
export function amendResponse(
  { staleErrors, backend }: ProtocolState,
  response: RawText,
): { text: RawText; isFatal: boolean } {
  let text = "";
  let copied = 0;
  for (const start of backend.moveErrorOffsets?.splice(0) ?? []) {
    // A message is a type byte, followed by a length that counts itself and the body.
    const message = response.slice(start, start + 1 + rawIntegerAt(response, start + 1));
    const stale = STALE_STATEMENT.exec(message);
    if (!stale && !NO_SEQUENCE_VALUE.test(message)) continue;
    text += response.slice(copied, start);

    // Each statement gets one recoverable error. A driver that does not prepare it again would fail forever. Only a
    // placeholder's error has an ID, so its RowDescription and a lost sequence value are never recoverable.
    const statementId = stale?.[1];
    const isRecoverable = !!statementId && !staleErrors.includes(statementId) && staleErrors.length < MAX_STALE_ERRORS;
    if (!isRecoverable) {
      const isDescription = message.startsWith("T");
      // The ParameterDescription precedes it, and the client must not take guessed types for the real ones.
      if (isDescription) text = text.replace(GUESSED_PARAMETERS, "");
      const error = encodeClientRefusal(stale ? LOST_STATEMENT : LOST_SEQUENCE_VALUE);
      return { text: text + rawTextOf(error), isFatal: true };
    }
    staleErrors.push(statementId);
    text += STALE_PLAN;
    copied = start + message.length;
  }
  return { text: text + response.slice(copied), isFatal: false };
}
