import { type BackendParser, MAX_LOGIN_MESSAGES } from "./backend_parser.ts";
import {
  isBetweenMessages,
  type MessageFraming,
  rawIntegerAt,
  type RawText,
  rawTextOf,
  readMessageHeader,
} from "./framing.ts";
import {
  createStatementNotes,
  mayChangeHiddenState,
  noteBind,
  noteUnsplitSql,
  noteWholeStatement,
  setsStyle,
  type StatementNotes,
} from "./hidden_state.ts";

const BIND = "B".charCodeAt(0);
const COPY_DATA = "d".charCodeAt(0);
const COPY_DONE = "c".charCodeAt(0);
const COPY_FAIL = "f".charCodeAt(0);
const EXECUTE = "E".charCodeAt(0);
const FLUSH = "H".charCodeAt(0);
const FUNCTION_CALL = "F".charCodeAt(0);
const PARSE = "P".charCodeAt(0);
const PASSWORD = "p".charCodeAt(0);
const QUERY = "Q".charCodeAt(0);
const SYNC = "S".charCodeAt(0);

/** The functions `set_config` and `setseed`, which a FunctionCall names by these numbers. */
const STATEFUL_FUNCTIONS: readonly number[] = [2078, 1599];
/** A longer unnamed statement is not kept, and its session can't move until it has been executed. */
const MAX_UNNAMED_BYTES = 32 * 1024;
const MAX_RESPONSE_BYTES = 2048;
/** A longer statement is searched piece by piece, and its strings count as code. */
const MAX_SPLIT_BYTES = 64 * 1024;
/** Such pieces overlap by this much. */
const OVERLAP_CHARS = 512;

/** The state of the parser for client messages in a session that the router can read. */
export interface FrontendParser extends MessageFraming {
  /** The number of ReadyForQuery messages that the client's messages call for. */
  requestCount: number;
  /** Whether a message of the extended protocol has had no Sync yet. */
  isUnsynced: boolean;
  /** The Syncs since the last statement. If that is a COPY, the server ignores those before the end of its data. */
  lateSyncs: number;
  /** That number at the end of the last COPY's data. */
  copySyncs: number;
  /** The server's `copyCount` that `requestCount` allows for. */
  copyCount: number;
  /** The body of the last Parse without a name, which PostgreSQL lists nowhere. */
  unnamed: Uint8Array | null;
  /** Its size; 0 for none. It may exceed the buffer, which then lacks it. */
  unnamedSize: number;
  /** Whether the current message is that Parse. */
  isInUnnamed: boolean;
  /** Whether the client has prepared a statement that it may use again. */
  hasPrepared: boolean;
  /** How many statements the current request has prepared, besides those that set a style. */
  preparedInRequest: number;
  hasStyleInRequest: boolean;
  /** The earlier pieces of the current statement, or their end. */
  overlap: RawText;
  /** What the statements have said of state that PostgreSQL does not list; null for nothing. */
  notes: StatementNotes | null;
  /** The bodies of the password messages; null after the login. */
  responses: RawText[] | null;
}

/** Creates a parser that starts after the startup packet. */
export function createFrontendParser(): FrontendParser {
  return {
    requestCount: 1,
    headerSize: 0,
    type: 0,
    length: 0,
    left: 0,
    isLost: false,
    isUnsynced: false,
    lateSyncs: 0,
    copySyncs: 0,
    copyCount: 0,
    unnamed: null,
    unnamedSize: 0,
    isInUnnamed: false,
    hasPrepared: false,
    preparedInRequest: 0,
    hasStyleInRequest: false,
    overlap: "",
    notes: null,
    responses: [],
  };
}

/** Parses the next `size` bytes from the client. */
export function parseFrontendMessages(
  self: FrontendParser,
  bytes: Uint8Array,
  size: number,
): void {
  for (let at = 0; at < size && !self.isLost;) {
    if (self.left === 0) {
      at = readMessageHeader(self, bytes, at, size);
      if (self.headerSize > 0) return;
      countMessage(self);
    }
    const end = Math.min(at + self.left, size);
    if (end > at) readPiece(self, bytes, at, end);
    self.left -= end - at;
    at = end;
  }
}

function countMessage(self: FrontendParser): void {
  switch (self.type) {
    case QUERY:
    case FUNCTION_CALL:
      self.requestCount += 1;
      self.lateSyncs = 0;
      if (self.type === QUERY) self.unnamedSize = 0;
      return;
    case SYNC:
      if (self.notes && self.hasStyleInRequest && self.preparedInRequest > 0) {
        self.notes.hasHiddenStyle = true;
      }
      self.hasStyleInRequest = false;
      self.preparedInRequest = 0;
      self.requestCount += 1;
      self.lateSyncs += 1;
      self.isUnsynced = false;
      return;
    case COPY_DONE:
    case COPY_FAIL:
      self.copySyncs = self.lateSyncs;
      self.isUnsynced ||= self.lateSyncs > 0;
      return;
    case COPY_DATA:
    case FLUSH:
    case PASSWORD:
      return;
    default:
      self.isUnsynced = true;
      if (self.type !== EXECUTE) return;
      self.lateSyncs = 0;
      if (self.unnamedSize > MAX_UNNAMED_BYTES) self.unnamedSize = 0;
  }
}

function readPiece(
  self: FrontendParser,
  bytes: Uint8Array,
  from: number,
  to: number,
): void {
  const { type, length, left, responses } = self;
  const offset = length - 4 - left;
  if (type === PASSWORD && responses !== null) {
    if (responses.length > MAX_LOGIN_MESSAGES) return;
    const former = offset === 0 ? "" : responses.pop();
    responses.push(
      length > MAX_RESPONSE_BYTES ? "" : former + rawTextOf(bytes, from, to),
    );
  }
  if (type === PARSE) keepUnnamed(self, bytes, from, to);
  if (type === QUERY || type === PARSE) readStatement(self, bytes, from, to);
  if (offset > 0) return;
  if (type === BIND && self.notes !== null && self.notes.bound.size > 0) {
    noteBind(self.notes, rawTextOf(bytes, from, to));
  }
  if (type !== FUNCTION_CALL) return;
  const called = rawTextOf(bytes, from, Math.min(to, from + 4));
  if (
    called.length < 4 || STATEFUL_FUNCTIONS.includes(rawIntegerAt(called, 0))
  ) {
    (self.notes ??= createStatementNotes()).command = "a fast-path call";
  }
}

function readStatement(
  self: FrontendParser,
  bytes: Uint8Array,
  from: number,
  to: number,
): void {
  const isLast = to - from === self.left;
  const isShort = self.length <= MAX_SPLIT_BYTES;
  const isOnePiece = to - from === self.length - 4;
  if (self.type === PARSE && self.isInUnnamed) self.notes?.bound.delete("");
  if (isOnePiece && !mayChangeHiddenState(bytes, from, to)) return;
  const text = self.overlap + rawTextOf(bytes, from, to);
  self.overlap = isLast ? "" : isShort ? text : text.slice(-OVERLAP_CHARS);
  if (isShort && !isLast) return;
  const notes = self.notes ??= createStatementNotes();
  if (!isShort) {
    noteUnsplitSql(notes, text);
    self.hasPrepared ||= /\bprepare\b/i.test(text);
    return;
  }
  const [first = "", second = ""] = text.split("\0", 2);
  const code = self.type === PARSE
    ? noteWholeStatement(notes, first, second)
    : noteWholeStatement(notes, null, first);
  const isPrepare = /\bprepare\b/.test(code);
  self.hasPrepared ||= isPrepare;
  if (self.type === QUERY) {
    notes.hasHiddenStyle ||= isPrepare && setsStyle(code);
  } else if (setsStyle(code)) {
    self.hasStyleInRequest = true;
    if (!self.isInUnnamed) self.preparedInRequest -= 1;
  } else if (isPrepare) self.preparedInRequest += 1;
}

function keepUnnamed(
  self: FrontendParser,
  bytes: Uint8Array,
  from: number,
  to: number,
): void {
  const size = self.length - 4;
  if (self.left === size) {
    self.isInUnnamed = bytes[from] === 0;
    if (!self.isInUnnamed) self.preparedInRequest += 1;
  }
  self.hasPrepared ||= !self.isInUnnamed;
  if (!self.isInUnnamed) return;
  self.unnamedSize = size;
  if (size > MAX_UNNAMED_BYTES) return;
  if (self.unnamed === null || self.unnamed.length < size) {
    self.unnamed = new Uint8Array(size);
  }
  self.unnamed.set(bytes.subarray(from, to), size - self.left);
}

/** Returns the body of the last Parse without a name: empty for none, null if it was too long to keep. */
export function unnamedStatementOf(
  { unnamed, unnamedSize }: FrontendParser,
): RawText | null {
  if (unnamedSize > MAX_UNNAMED_BYTES) return null;
  return unnamed === null ? "" : rawTextOf(unnamed, 0, unnamedSize);
}

/** Call it after the server's messages. Only a COPY that has succeeded shows that its Syncs were ignored. */
export function discountCopySyncs(
  self: FrontendParser,
  { copyCount }: BackendParser,
): void {
  if (self.copyCount === copyCount) return;
  self.copyCount = copyCount;
  self.requestCount -= self.copySyncs;
  self.copySyncs = 0;
}

/** Whether the client has sent only whole requests, so that the server needs nothing more to answer them all. */
export function hasSentWholeRequests(
  client: FrontendParser,
  server: BackendParser,
): boolean {
  return isBetweenMessages(client) && !client.isUnsynced && !server.isCopying &&
    server.readyCount > 0;
}

/** Whether the server has answered everything, and no transaction is open. */
export function isConversationIdle(
  client: FrontendParser,
  server: BackendParser,
): boolean {
  return client.requestCount === server.readyCount && !server.isInTransaction &&
    hasSentWholeRequests(client, server) && isBetweenMessages(server);
}
