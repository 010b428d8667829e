/**
 * Tracks a client's messages in a relayed session. It counts requests, so that the router knows when the session is
 * idle, and scans statements for state that a move to another server would lose (see sql_patterns.ts).
 *
 * @module
 */
import { rawIntegerAt, type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import type { BackendParser } from "./backend_parser.ts";
import { codeOf, LENGTH_BYTES, MAX_LOGIN_MESSAGES, MessageFraming } from "./framing.ts";
import { HiddenState } from "./hidden_state.ts";
import { foldSql, MARKER_PREFILTER, MAY_BE_FETCH } from "./sql_patterns.ts";

// The types of a client's messages.
const COPY_DATA = codeOf("d");
const COPY_DONE = codeOf("c");
const COPY_FAIL = codeOf("f");
const EXECUTE = codeOf("E");
const FLUSH = codeOf("H");
const FUNCTION_CALL = codeOf("F");
const PARSE = codeOf("P");
const PASSWORD = codeOf("p");
const QUERY = codeOf("Q");
const SYNC = codeOf("S");

const OID_BYTES = 4;
/** The functions `set_config` and `setseed`, which a FunctionCall names by these OIDs. */
const STATEFUL_FUNCTIONS = [2078, 1599];
/** A longer unnamed statement is truncated, and so can't be restored after a move. */
const MAX_UNNAMED_BYTES = 32 * 1024;
/** A longer password message is not kept, so that login can't be repeated. */
const MAX_RESPONSE_BYTES = 2048;
/** A longer statement is searched piece by piece. */
const MAX_UNSEARCHED_BYTES = 64 * 1024;
/** Each search has a fixed cost, so only this many statements of one read get one. */
const MAX_SEARCHES = 2000;
/** The pieces of a long statement overlap by this much, so that a match may span two of them. */
const OVERLAP_CHARS = 512;

/** Follows a client's messages after its startup packet. */
export class FrontendParser {
  readonly framing = new MessageFraming();
  /** The number of ReadyForQuery messages that the client expects in total. The startup packet counts as one. */
  requestCount = 1;
  /** Whether a message of the extended protocol has had no Sync yet. */
  isUnsynced = false;
  /** The body of the last Parse without a name, which PostgreSQL lists nowhere; empty for none. */
  unnamed: RawText = "";
  /**
   * Whether any unnamed statement so far may have been a FETCH, which the router must not describe. It is never reset:
   * after an error the server skips a Parse, so it may still have an earlier statement than `unnamed`.
   */
  hasFetched = false;
  /** Whether the client has prepared a statement that it may use again. */
  hasPrepared = false;
  /** The notes on hidden state taken from the statements; null if there are none. */
  notes: HiddenState | null = null;
  /** Whether it has sent more than passwords before the login had succeeded. Nothing of that is read. */
  hasSentDuringLogin = false;
  /** The bodies of the password messages; null after the login. */
  responses: RawText[] | null = [];
  /** The Syncs since the last statement. If that is a COPY, the server ignores those before the end of its data. */
  #syncsSinceStatement = 0;
  /** That number at the end of the last COPY's data. */
  #copySyncs = 0;
  /** The server's `copyCount` that `requestCount` was last corrected for. */
  #copyCount = 0;
  /** Whether the current message is a Parse without a name. */
  #isInUnnamed = false;
  /** The unsearched part of the current statement, preceded by the overlap with the searched part. */
  #text: RawText = "";
  /** The patterns that the current statement has matched so far; null until it is searched. */
  #matched: Set<RegExp> | null = null;
  /** The number of searches in the current read. */
  #searches = 0;

  /** Consumes the first `size` bytes of a buffer. They may begin and end anywhere in a message. */
  parse(bytes: Uint8Array, size: number): void {
    const { framing } = this;
    this.#searches = 0;
    for (let offset = 0; offset < size && !framing.isInvalid;) {
      if (framing.left === 0) {
        offset = framing.readHeader(bytes, offset, size);
        if (framing.headerSize > 0) return;
        this.#countRequest(framing.type);
      }
      const end = Math.min(offset + framing.left, size);
      if (end > offset) this.#readPiece(bytes, offset, end);
      framing.left -= end - offset;
      offset = end;
    }
    if (this.#searches <= MAX_SEARCHES) return;
    // Some statements were not searched and may have left state behind, so the session must not move.
    this.notes?.markers.set("command", "too many statements at once");
  }

  /** Returns the notes, which are created on first use because most sessions need none. */
  ensureNotes(): HiddenState {
    this.notes ??= new HiddenState();
    return this.notes;
  }

  /**
   * Subtracts the Syncs that the server has ignored during a COPY, which only a successful COPY proves. Call it after
   * parsing the server's messages.
   */
  discountCopySyncs({ copyCount }: BackendParser): void {
    if (this.#copyCount === copyCount) return;
    this.#copyCount = copyCount;
    this.requestCount -= this.#copySyncs;
    this.#copySyncs = 0;
  }

  /** Whether the client has sent only complete requests, so that the server needs nothing more to answer them all. */
  hasSentWholeRequests(server: BackendParser): boolean {
    return this.framing.isBetweenMessages && !this.isUnsynced && !server.isCopying && server.readyCount > 0;
  }

  /** Whether the server has answered everything, and no transaction is open. */
  isIdle(server: BackendParser): boolean {
    const hasAnsweredAll = this.requestCount === server.readyCount && server.framing.isBetweenMessages;
    return hasAnsweredAll && !server.isInTransaction && this.hasSentWholeRequests(server);
  }

  /** Accounts for a new message. The server answers each Query, FunctionCall and Sync with one ReadyForQuery. */
  #countRequest(type: number): void {
    switch (type) {
      case QUERY:
      case FUNCTION_CALL:
        this.requestCount += 1;
        this.#syncsSinceStatement = 0;
        // A simple query destroys the unnamed statement.
        if (type === QUERY) this.unnamed = "";
        return;
      case SYNC:
        this.isUnsynced = false;
        this.requestCount += 1;
        this.#syncsSinceStatement += 1;
        return;
      case COPY_DONE:
      case COPY_FAIL:
        // The server has ignored any Sync sent during the COPY, so such a client still owes it another.
        this.#copySyncs = this.#syncsSinceStatement;
        this.isUnsynced ||= this.#syncsSinceStatement > 0;
        return;
      case COPY_DATA:
      case FLUSH:
      case PASSWORD:
        return;
      default:
        // Parse, Bind, Execute and the like belong to a request that only a Sync completes.
        this.isUnsynced = true;
        if (type === EXECUTE) this.#syncsSinceStatement = 0;
    }
  }

  /** Reads the part of the current message's body that is in this buffer. */
  #readPiece(bytes: Uint8Array, from: number, to: number): void {
    const { type, length, left } = this.framing;
    const isFirst = left === length - LENGTH_BYTES;
    const isLast = to - from === left;

    if (this.responses !== null) {
      // Before the login has succeeded, only passwords are read.
      if (type === PASSWORD) this.#readPassword(bytes, from, to, isFirst);
      else this.hasSentDuringLogin = true;
    } else if (type === QUERY || type === PARSE) {
      const piece = rawTextOf(bytes, from, to);
      if (type === PARSE) this.#readParse(piece, isFirst, isLast);
      this.#readStatement(piece, isLast);
    } else if (type === FUNCTION_CALL && isFirst) {
      // If the function's OID is split between two reads, assume the worst.
      const isSplit = to - from < OID_BYTES;
      if (isSplit || STATEFUL_FUNCTIONS.includes(rawIntegerAt(rawTextOf(bytes, from, from + OID_BYTES)))) {
        this.ensureNotes().markers.set("command", "a fast-path call");
      }
    }
  }

  /** Adds a piece of a password message to `responses`. An oversized message is recorded as empty. */
  #readPassword(bytes: Uint8Array, from: number, to: number, isFirst: boolean): void {
    const { responses } = this;
    if (responses === null || responses.length > MAX_LOGIN_MESSAGES) return;
    const earlierPieces = isFirst ? "" : responses.pop();
    const isOversized = this.framing.length > MAX_RESPONSE_BYTES;
    responses.push(isOversized ? "" : earlierPieces + rawTextOf(bytes, from, to));
  }

  /** Keeps the body of an unnamed Parse. PostgreSQL itself lists the named statements. */
  #readParse(piece: RawText, isFirst: boolean, isLast: boolean): void {
    if (isFirst) this.#isInUnnamed = piece.startsWith("\0");
    if (!this.#isInUnnamed) {
      this.hasPrepared = true;
      return;
    }
    const body = isFirst ? piece : this.unnamed + piece;
    this.unnamed = body.slice(0, MAX_UNNAMED_BYTES);
    if (isLast && !this.hasFetched) this.hasFetched = MAY_BE_FETCH.test(this.unnamed);
  }

  /** Collects a statement's text, and searches it once it is complete or too long to keep. */
  #readStatement(piece: RawText, isLast: boolean): void {
    if (this.#text === "") this.#matched = null;
    const text = this.#text + piece;
    if (!isLast && text.length <= MAX_UNSEARCHED_BYTES) {
      this.#text = text;
      return;
    }
    const searched = this.#search(text);
    this.#text = isLast ? "" : searched.slice(-OVERLAP_CHARS);
  }

  /** Records any sign of hidden state in `notes`. Returns the text, normalized by `foldSql` if it was searched. */
  #search(text: RawText): RawText {
    if (!MARKER_PREFILTER.test(text)) return text;
    this.#searches += 1;
    if (this.#searches > MAX_SEARCHES) return text;

    const folded = foldSql(text);
    const notes = this.ensureNotes();
    this.#matched ??= new Set();
    notes.noteSql(folded, this.#matched, this.framing.type === QUERY ? "query" : "parse");
    if (notes.markers.has("prepare")) this.hasPrepared = true;
    return folded;
  }
}
