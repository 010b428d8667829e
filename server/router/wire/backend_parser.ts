import {
  type MessageFraming,
  type RawText,
  rawTextOf,
  readMessageHeader,
} from "./framing.ts";
import { formatCancelKey } from "./startup.ts";

const AUTHENTICATION = "R".charCodeAt(0);
const COMPLETE = "C".charCodeAt(0);
const COPY_IN = "G".charCodeAt(0);
const ERROR = "E".charCodeAt(0);
const IDLE = "I".charCodeAt(0);
const KEY_DATA = "K".charCodeAt(0);
const NOTICE = "N".charCodeAt(0);
const PARAMETER = "S".charCodeAt(0);
const READY = "Z".charCodeAt(0);
/** The routine field of PostgreSQL's warning about a cancelled wait for standbys. This field is never translated. */
const CANCELLED_WAIT = new TextEncoder().encode("RSyncRepWaitForLSN");
/** How much of a message is buffered. The warning of interest names its routine well within this. */
const MAX_KEPT_BYTES = 4096;
/** The parameters by which a constant in a statement is read when that is prepared. */
const CONSTANT_STYLES: readonly string[] = [
  "DateStyle",
  "IntervalStyle",
  "TimeZone",
  "standard_conforming_strings",
];
/** A server reports about fifteen. */
const MAX_PARAMETERS = 100;
/** No method that the router can repeat needs more messages. */
export const MAX_LOGIN_MESSAGES = 4;

/** The state of the parser for server messages in a session that the router can read. */
export interface BackendParser extends MessageFraming {
  /** The buffered body of the current message; null if it is skipped. */
  kept: Uint8Array | null;
  keptSize: number;
  /** The pid that the client was given; 0 before BackendKeyData. */
  pid: number;
  /** The cancel key that the client was given, as {@linkcode formatCancelKey} formats it. */
  key: string;
  /** The number of ReadyForQuery messages so far. */
  readyCount: number;
  /** Whether the last one said that a transaction is open. */
  isInTransaction: boolean;
  /** Whether the server reads the data of a COPY. */
  isCopying: boolean;
  /** The number of such COPY statements that have succeeded. */
  copyCount: number;
  /** The bodies of the authentication requests; null after the login. */
  challenges: RawText[] | null;
  /** The body of the error that has ended the login; empty for none. */
  loginError: RawText;
  /** The values of the parameters that the client was told. */
  readonly parameters: Map<RawText, RawText>;
  /** Set when a parameter changes by which constants are read. The caller clears it. */
  hasNewStyle: boolean;
  /** If not null, it collects the offsets of the errors that are wholly in a buffer. The caller empties it. */
  errors: number[] | null;
}

/**
 * Creates a parser that starts at the server's response to the startup packet.
 *
 * @returns The initial state, as plain data. An own accessor would cost each session a hidden class, which V8 keeps
 * long after the session ends.
 */
export function createBackendParser(): BackendParser {
  return {
    headerSize: 0,
    type: 0,
    length: 0,
    left: 0,
    isLost: false,
    kept: null,
    keptSize: 0,
    pid: 0,
    key: "",
    readyCount: 0,
    isInTransaction: false,
    isCopying: false,
    copyCount: 0,
    challenges: [],
    loginError: "",
    parameters: new Map(),
    hasNewStyle: false,
    errors: null,
  };
}

/**
 * Parses the next bytes from the server.
 *
 * @param self The parser state.
 * @param bytes The receive buffer.
 * @param size The number of valid bytes.
 * @returns How many bytes may be forwarded: all, or those before the warning about a cancelled wait for standbys.
 * Nothing after that warning may be forwarded.
 */
export function parseBackendMessages(
  self: BackendParser,
  bytes: Uint8Array,
  size: number,
): number {
  let start = 0;
  for (let at = 0; at < size && !self.isLost;) {
    if (self.left === 0) {
      const isNew = self.headerSize === 0;
      if (isNew) start = at;
      at = readMessageHeader(self, bytes, at, size);
      if (self.headerSize > 0) break;
      // Copying each of a flood of notices would hold up the thread's other sessions.
      if (self.type === NOTICE && self.left <= size - at) {
        const from = at;
        at += self.left;
        self.left = 0;
        if (isCancelledWaitNotice(bytes, from, at)) return start;
        continue;
      }
      if (self.type === ERROR && isNew && self.left <= size - at) {
        self.errors?.push(start);
      }
      begin(self);
    }
    const taken = Math.min(self.left, size - at);
    if (self.kept !== null) keep(self, bytes.subarray(at, at + taken));
    if (self.type === READY && taken > 0) {
      self.isInTransaction = bytes[at] !== IDLE;
    }
    self.left -= taken;
    at += taken;
    if (self.left === 0 && !end(self)) return start;
  }
  return size;
}

function begin(self: BackendParser): void {
  const { type } = self;
  if (type === READY) self.readyCount += 1;
  if (type === COPY_IN) self.isCopying = true;
  else if (self.isCopying && (type === COMPLETE || type === ERROR)) {
    self.isCopying = false;
    if (type === COMPLETE) self.copyCount += 1;
  }
  const isKept = type === NOTICE || type === PARAMETER ||
    (type === KEY_DATA && self.pid === 0) ||
    (type === ERROR && self.readyCount === 0) ||
    (type === AUTHENTICATION && self.challenges !== null &&
      self.challenges.length <= MAX_LOGIN_MESSAGES);
  self.kept = isKept
    ? new Uint8Array(Math.min(self.left, MAX_KEPT_BYTES))
    : null;
  self.keptSize = 0;
}

function keep(self: BackendParser, bytes: Uint8Array): void {
  if (self.kept === null) return;
  const some = bytes.subarray(0, self.kept.length - self.keptSize);
  self.kept.set(some, self.keptSize);
  self.keptSize += some.length;
}

/** Processes a complete message. Returns whether the session may continue. */
function end(self: BackendParser): boolean {
  const { kept, type } = self;
  self.kept = null;
  if (kept === null) return true;
  if (type === NOTICE) return !isCancelledWaitNotice(kept, 0, kept.length);
  if (type === AUTHENTICATION) self.challenges?.push(rawTextOf(kept));
  else if (type === ERROR) self.loginError = rawTextOf(kept);
  else if (type === PARAMETER) noteParameter(self, rawTextOf(kept));
  else if (kept.length >= 4) {
    self.pid = new DataView(kept.buffer).getInt32(0);
    self.key = formatCancelKey(kept.subarray(4));
  }
  return true;
}

function noteParameter(self: BackendParser, body: RawText): void {
  const [name = "", value = ""] = body.split("\0", 2);
  const known = self.parameters.get(name);
  if (known === undefined && self.parameters.size >= MAX_PARAMETERS) return;
  self.hasNewStyle ||= known !== undefined && known !== value &&
    CONSTANT_STYLES.includes(name);
  self.parameters.set(name, value);
}

/** Reads only as much as would be buffered, so that the result does not depend on how the bytes arrive. */
function isCancelledWaitNotice(
  bytes: Uint8Array,
  from: number,
  to: number,
): boolean {
  const last = Math.min(to, from + MAX_KEPT_BYTES);
  let start = from;
  for (let end = from; end <= last; end++) {
    if (end < last && bytes[end] !== 0) continue;
    if (
      end - start === CANCELLED_WAIT.length && isCancelledWaitAt(bytes, start)
    ) return true;
    start = end + 1;
  }
  return false;
}

function isCancelledWaitAt(bytes: Uint8Array, start: number): boolean {
  return CANCELLED_WAIT.every((byte, at) => bytes[start + at] === byte);
}
