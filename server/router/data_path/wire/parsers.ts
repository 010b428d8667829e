/**
 * Follows the messages of a relayed session in both directions. Every packet passes through here, so only the few
 * messages that matter are copied.
 *
 * @module
 */
import { rawIntegerAt, type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import { HiddenState } from "./hidden_state.ts";
import { cancelKeyOf } from "./startup.ts";
import { CLUES, foldSql, MAY_BE_FETCH } from "./sql_patterns.ts";

const HEADER_BYTES = 5;
/** No method that the router can repeat needs more messages. */
const MAX_LOGIN_MESSAGES = 4;

// The types of a server's messages.
const AUTHENTICATION = codeOf("R");
const COMPLETE = codeOf("C");
const COPY_IN = codeOf("G");
const ERROR = codeOf("E");
const KEY_DATA = codeOf("K");
const NOTICE = codeOf("N");
const PARAMETER = codeOf("S");
const READY = codeOf("Z");
const ROW_DESCRIPTION = codeOf("T");
/** The status in ReadyForQuery outside a transaction. */
const IDLE = codeOf("I");
/** The routine field of PostgreSQL's warning about a cancelled wait for standbys. This field is never translated. */
const CANCELLED_WAIT = "\0RSyncRepWaitForLSN\0";
/** That of its warning about an immediate shutdown or a crash, which may end such a wait too. */
const SUDDEN_END = "\0Rquickdie\0";
/** The column of the statement that stands in for a stale one, and the size of its RowDescription. */
export const STAND_IN = "pgraft: prepare this statement again";
const STAND_IN_BYTES = STAND_IN.length + 21;
/** How much of a message is buffered. The warning of interest names its routine well within this. */
const MAX_KEPT_BYTES = 4096;
/** The parameters that determine how literals are parsed when a statement is prepared. */
const CONSTANT_STYLES = ["DateStyle", "IntervalStyle", "TimeZone", "standard_conforming_strings"];
/** A server reports about fifteen. */
const MAX_PARAMETERS = 100;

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
/** The functions `set_config` and `setseed`, which a FunctionCall names by these numbers. */
const STATEFUL_FUNCTIONS = [2078, 1599];
/** A longer unnamed statement is cut, and so is stale after a move. */
const MAX_UNNAMED_BYTES = 32 * 1024;
const MAX_RESPONSE_BYTES = 2048;
/** A longer statement is searched piece by piece. */
const MAX_WHOLE_BYTES = 64 * 1024;
/** Each search has a fixed cost, so only this many statements of one read get one. */
const MAX_SEARCHES = 2000;
/** Such pieces overlap by this much. */
const OVERLAP_CHARS = 512;

export function codeOf(letter: string): number {
  return letter.charCodeAt(0);
}

/** Reads the body of ParameterStatus. */
export function splitParameter(body: RawText): [name: RawText, value: RawText] {
  const [name = "", value = ""] = body.split("\0", 2);
  return [name, value];
}

/** A parser's position in a stream of messages. */
class MessageFraming {
  /** How many bytes of the next message's type and length have arrived. */
  headerSize = 0;
  /** The type of the current message. */
  type = 0;
  /** The length field, as far as it has arrived. */
  length = 0;
  /** The remaining bytes of the current message's body. */
  left = 0;
  /** Whether parsing stopped at an invalid message. */
  isLost = false;

  get isBetweenMessages(): boolean {
    return this.headerSize === 0 && this.left === 0 && !this.isLost;
  }

  /**
   * Reads type and length as far as they are there, and returns the next offset. They are complete if `headerSize` is
   * 0.
   */
  readHeader(bytes: Uint8Array, at: number, size: number): number {
    if (this.headerSize === 0) {
      this.type = bytes[at++] ?? 0;
      this.headerSize = 1;
      this.length = 0;
    }
    for (; at < size && this.headerSize < HEADER_BYTES; this.headerSize++) {
      this.length = this.length << 8 | (bytes[at++] ?? 0);
    }
    if (this.headerSize < HEADER_BYTES) return at;
    this.headerSize = 0;
    this.left = Math.max(0, this.length - 4);
    if (this.length < 4) this.isLost = true;
    return at;
  }
}

/** Follows a server's messages, from its response to the startup packet on. */
export class BackendParser {
  readonly framing = new MessageFraming();
  /** The pid that the client was given; 0 before BackendKeyData. */
  pid = 0;
  /** The cancel key that the client was given, in hexadecimal digits. */
  key = "";
  /** The number of ReadyForQuery messages so far. */
  readyCount = 0;
  /** Whether the last one said that a transaction is open. */
  isInTransaction = false;
  /** Whether the server reads the data of a COPY. */
  isCopying = false;
  /** The number of such COPY statements that have succeeded. */
  copyCount = 0;
  /** The bodies of the authentication requests; null after the login. */
  challenges: RawText[] | null = [];
  /** The body of the error that has ended the login; empty for none. */
  loginError: RawText = "";
  /** The values of the parameters that the client was told. */
  readonly parameters = new Map<RawText, RawText>();
  /** Set when a parameter changes by which constants are read. The caller clears it. */
  hasNewStyle = false;
  /** After a move, the offsets of the whole messages in a buffer that the move may have caused. The caller empties it. */
  suspects: number[] | null = null;
  /** The buffered body of the current message; null if it is skipped. */
  #kept: RawText | null = null;

  /**
   * Returns how many of the bytes may be forwarded: all, unless the server warns that a commit's wait for standbys was
   * cancelled. Nothing after that warning may be forwarded. Nor may the CommandComplete before it: in the extended
   * protocol the server writes that before it commits, a warning flushes it, and some drivers take it for success.
   */
  parse(bytes: Uint8Array, size: number): number {
    const { framing } = this;
    let start = 0;
    let completeStart: number | null = null;
    for (let at = 0; at < size && !framing.isLost;) {
      if (framing.left === 0) {
        const isNew = framing.headerSize === 0;
        if (isNew) start = at;
        at = framing.readHeader(bytes, at, size);
        if (framing.headerSize > 0) break;
        const { type, left } = framing;
        const isSuspect = type === ERROR || type === ROW_DESCRIPTION && left === STAND_IN_BYTES;
        if (isSuspect && isNew && left <= size - at) this.suspects?.push(start);
        if (type === COMPLETE) completeStart ??= start;
        else if (type === READY) completeStart = null;
        this.#begin(type);
      }
      const taken = Math.min(framing.left, size - at);
      if (this.#kept !== null) {
        this.#kept += rawTextOf(bytes, at, at + Math.min(taken, MAX_KEPT_BYTES - this.#kept.length));
      }
      if (framing.type === READY && taken > 0) this.isInTransaction = bytes[at] !== IDLE;
      framing.left -= taken;
      at += taken;
      if (framing.left > 0 || this.#kept === null) continue;
      const notice = framing.type === NOTICE ? `\0${this.#kept}` : "";
      this.#end(framing.type, this.#kept);
      if (notice.includes(CANCELLED_WAIT)) return completeStart ?? start;
      if (completeStart !== null && notice.includes(SUDDEN_END)) return completeStart;
    }
    return size;
  }

  #begin(type: number): void {
    if (type === READY) this.readyCount += 1;
    if (type === COPY_IN) this.isCopying = true;
    else if (this.isCopying && (type === COMPLETE || type === ERROR)) {
      this.isCopying = false;
      if (type === COMPLETE) this.copyCount += 1;
    }
    const isKept = type === NOTICE || type === PARAMETER || (type === KEY_DATA && this.pid === 0) ||
      (type === ERROR && this.readyCount === 0) ||
      (type === AUTHENTICATION && this.challenges !== null && this.challenges.length <= MAX_LOGIN_MESSAGES);
    this.#kept = isKept ? "" : null;
  }

  /** Processes a buffered message. */
  #end(type: number, body: RawText): void {
    this.#kept = null;
    if (type === AUTHENTICATION) this.challenges?.push(body);
    else if (type === ERROR) this.loginError = body;
    else if (type === PARAMETER) this.#noteParameter(body);
    else if (type === KEY_DATA && body.length >= 4) Object.assign(this, cancelKeyOf(body));
  }

  #noteParameter(body: RawText): void {
    const [name, value] = splitParameter(body);
    const known = this.parameters.get(name);
    if (known === undefined && this.parameters.size >= MAX_PARAMETERS) return;
    this.hasNewStyle ||= known !== undefined && known !== value && CONSTANT_STYLES.includes(name);
    this.parameters.set(name, value);
  }
}

/** Follows a client's messages after its startup packet. */
export class FrontendParser {
  readonly framing = new MessageFraming();
  /** The number of ReadyForQuery messages that the client's messages call for. */
  requestCount = 1;
  /** Whether a message of the extended protocol has had no Sync yet. */
  isUnsynced = false;
  /** The body of the last Parse without a name, which PostgreSQL lists nowhere; empty for none. */
  unnamed: RawText = "";
  /** Whether one such statement may have been a FETCH. After an error the server skips a Parse, and keeps the former. */
  hasFetched = false;
  /** Whether the client has prepared a statement that it may use again. */
  hasPrepared = false;
  /** The notes on hidden state taken from the statements; null if there are none. */
  notes: HiddenState | null = null;
  /** Whether it has sent more than passwords before the login had succeeded. Nothing of that is read. */
  hasUnread = false;
  /** The bodies of the password messages; null after the login. */
  responses: RawText[] | null = [];
  /** The Syncs since the last statement. If that is a COPY, the server ignores those before the end of its data. */
  #lateSyncs = 0;
  /** That number at the end of the last COPY's data. */
  #copySyncs = 0;
  /** The server's `copyCount` that `requestCount` allows for. */
  #copyCount = 0;
  /** Whether the current message is a Parse without a name. */
  #isInUnnamed = false;
  /** What has come of the current statement and is not searched yet, after the end of what is. */
  #text: RawText = "";
  /** The patterns that the current statement has matched so far; null until it is searched. */
  #matched: Set<RegExp> | null = null;
  #searches = 0;

  parse(bytes: Uint8Array, size: number): void {
    const { framing } = this;
    this.#searches = 0;
    for (let at = 0; at < size && !framing.isLost;) {
      if (framing.left === 0) {
        at = framing.readHeader(bytes, at, size);
        if (framing.headerSize > 0) return;
        this.#count(framing.type);
      }
      const end = Math.min(at + framing.left, size);
      if (end > at) this.#readPiece(bytes, at, end);
      framing.left -= end - at;
      at = end;
    }
    if (this.#searches <= MAX_SEARCHES) return;
    this.notes?.words.set("command", "too many statements at once");
  }

  /** Call it after the server's messages. Only a COPY that has succeeded shows that its Syncs were ignored. */
  discountCopySyncs({ copyCount }: BackendParser): void {
    if (this.#copyCount === copyCount) return;
    this.#copyCount = copyCount;
    this.requestCount -= this.#copySyncs;
    this.#copySyncs = 0;
  }

  /** Whether the client has sent only whole requests, so that the server needs nothing more to answer them all. */
  hasSentWholeRequests(server: BackendParser): boolean {
    return this.framing.isBetweenMessages && !this.isUnsynced && !server.isCopying && server.readyCount > 0;
  }

  /** Whether the server has answered everything, and no transaction is open. */
  isIdle(server: BackendParser): boolean {
    return this.requestCount === server.readyCount && !server.isInTransaction && this.hasSentWholeRequests(server) &&
      server.framing.isBetweenMessages;
  }

  #count(type: number): void {
    switch (type) {
      case QUERY:
      case FUNCTION_CALL:
        this.requestCount += 1;
        this.#lateSyncs = 0;
        if (type === QUERY) this.unnamed = "";
        return;
      case SYNC:
        this.isUnsynced = false;
        this.requestCount += 1;
        this.#lateSyncs += 1;
        return;
      case COPY_DONE:
      case COPY_FAIL:
        this.#copySyncs = this.#lateSyncs;
        this.isUnsynced ||= this.#lateSyncs > 0;
        return;
      case COPY_DATA:
      case FLUSH:
      case PASSWORD:
        return;
      default:
        this.isUnsynced = true;
        if (type === EXECUTE) this.#lateSyncs = 0;
    }
  }

  #readPiece(bytes: Uint8Array, from: number, to: number): void {
    const { framing: { type, length, left }, responses } = this;
    const offset = length - 4 - left;
    if (responses !== null) {
      this.hasUnread ||= type !== PASSWORD;
      if (type !== PASSWORD || responses.length > MAX_LOGIN_MESSAGES) return;
      const former = offset === 0 ? "" : responses.pop();
      return void responses.push(length > MAX_RESPONSE_BYTES ? "" : former + rawTextOf(bytes, from, to));
    }
    if (type === QUERY || type === PARSE) {
      const piece = rawTextOf(bytes, from, to);
      if (type === PARSE) this.#keepUnnamed(piece, offset === 0);
      const isLast = to - from === left;
      this.hasFetched ||= isLast && type === PARSE && this.#isInUnnamed && MAY_BE_FETCH.test(this.unnamed);
      this.#readStatement(piece, isLast);
    }
    if (type !== FUNCTION_CALL || offset > 0) return;
    if (to - from < 4 || STATEFUL_FUNCTIONS.includes(rawIntegerAt(rawTextOf(bytes, from, from + 4)))) {
      (this.notes ??= new HiddenState()).words.set("command", "a fast-path call");
    }
  }

  #readStatement(piece: RawText, isLast: boolean): void {
    if (this.#text === "") this.#matched = null;
    const text = this.#text + piece;
    const isSearched = isLast || text.length > MAX_WHOLE_BYTES;
    this.#text = isSearched ? "" : text;
    if (!isSearched) return;
    if (!CLUES.test(text) || ++this.#searches > MAX_SEARCHES) {
      if (!isLast) this.#text = text.slice(-OVERLAP_CHARS);
      return;
    }
    const folded = foldSql(text);
    if (!isLast) this.#text = folded.slice(-OVERLAP_CHARS);
    const notes = this.notes ??= new HiddenState();
    this.#matched ??= new Set();
    notes.noteSql(folded, this.#matched, this.framing.type === QUERY ? "query" : "parse");
    this.hasPrepared ||= notes.words.has("prepare");
  }

  #keepUnnamed(piece: RawText, isFirst: boolean): void {
    if (isFirst) this.#isInUnnamed = piece.startsWith("\0");
    if (!this.#isInUnnamed) this.hasPrepared = true;
    else this.unnamed = ((isFirst ? "" : this.unnamed) + piece).slice(0, MAX_UNNAMED_BYTES);
  }
}
