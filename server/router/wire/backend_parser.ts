import { formatCancelKey } from "./startup.ts";

const KEY_DATA = "K".charCodeAt(0);
const NOTICE = "N".charCodeAt(0);
const READY = "Z".charCodeAt(0);
/** The routine field of PostgreSQL's warning about a cancelled wait for standbys. This field is never translated. */
const CANCELLED_WAIT = "RSyncRepWaitForLSN";
/** How much of a message is buffered. The warning of interest names its routine well within this. */
const MAX_KEPT_BYTES = 4096;
const HEADER_BYTES = 5;

/** The state of the parser for server messages in an unencrypted session. */
export interface BackendParser {
  /** The type and length of the next message, as far as received. */
  readonly header: Uint8Array;
  headerSize: number;
  /** The remaining bytes of the current message. */
  left: number;
  /** The type of the current message. */
  type: number;
  /** The buffered body of the current message; null if it is skipped. */
  kept: Uint8Array | null;
  keptSize: number;
  /** The backend's pid; 0 before BackendKeyData. */
  pid: number;
  /** The cancel key, as {@linkcode formatCancelKey} formats it. */
  key: string;
  /** The number of ReadyForQuery messages so far. */
  readyCount: number;
  /** Whether parsing stopped at an invalid message. */
  isLost: boolean;
}

/**
 * Creates a parser that starts at the server's response to the startup packet.
 *
 * @returns The initial state, as plain data. An own accessor would cost each session a hidden class, which V8 keeps
 * long after the session ends.
 */
export function createBackendParser(): BackendParser {
  return {
    header: new Uint8Array(HEADER_BYTES),
    headerSize: 0,
    left: 0,
    type: 0,
    kept: null,
    keptSize: 0,
    pid: 0,
    key: "",
    readyCount: 0,
    isLost: false,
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
      if (self.headerSize === 0) start = at;
      if (self.headerSize === 0 && size - at >= HEADER_BYTES) {
        begin(self, bytes[at] ?? 0, sizeAt(bytes, at + 1));
        at += HEADER_BYTES;
      } else {
        const { header } = self;
        header[self.headerSize++] = bytes[at++] ?? 0;
        if (self.headerSize < HEADER_BYTES) continue;
        self.headerSize = 0;
        begin(self, header[0] ?? 0, sizeAt(header, 1));
      }
    }
    const taken = Math.min(self.left, size - at);
    if (self.kept !== null) keep(self, bytes.subarray(at, at + taken));
    self.left -= taken;
    at += taken;
    if (self.left === 0 && !end(self)) return start;
  }
  return size;
}

function begin(self: BackendParser, type: number, size: number): void {
  self.type = type;
  self.left = Math.max(0, size - 4);
  if (size < 4) self.isLost = true;
  if (type === READY) self.readyCount += 1;
  const isKept = type === NOTICE || (type === KEY_DATA && self.pid === 0);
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
  if (type === NOTICE) return !isCancelledWaitNotice(kept);
  if (kept.length >= 4) {
    self.pid = new DataView(kept.buffer).getInt32(0);
    self.key = formatCancelKey(kept.subarray(4));
  }
  return true;
}

function sizeAt(bytes: Uint8Array, at: number): number {
  return ((bytes[at] ?? 0) << 24) | ((bytes[at + 1] ?? 0) << 16) |
    ((bytes[at + 2] ?? 0) << 8) | (bytes[at + 3] ?? 0);
}

function isCancelledWaitNotice(body: Uint8Array): boolean {
  return new TextDecoder().decode(body).split("\0").includes(CANCELLED_WAIT);
}
