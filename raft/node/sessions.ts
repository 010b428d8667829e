import {
  createSequenceMap,
  invariant,
  present,
  type SequenceMap,
  type Slab,
} from "../../base/mod.ts";
import type { Entry, Index } from "../core/mod.ts";
import {
  RAFT_OPERATION_KINDS,
  type RaftOperation,
  type RaftOperationKind,
} from "../ports.ts";

/** The maximum number of sessions. The least recently used one, by log index, is evicted first. */
const MAX_SESSIONS = 1024;
/** How many commands of a session may be without an acknowledged result. */
export const SESSION_WINDOW = 16384;
const SESSION_HEADER_BYTES = 28;
const RESULT_HEADER_BYTES = 12;
/** The size of the header before the operation's data. */
export const COMMAND_HEADER_BYTES = 20;

const OPEN_SESSION = 0;
const OPERATION = 1;

/** The session of one proposer. */
interface ProposerSession {
  lastUsedIndex: Index;
  ackedBelow: number;
  /** Results by sequence number, kept until the proposer acknowledges them. */
  readonly results: SequenceMap<Uint8Array>;
}

/**
 * The client sessions (dissertation §6.3). They are replicated state: every member detects the same duplicates, from
 * the log alone.
 */
export interface SessionTable {
  readonly sessions: Map<number, ProposerSession>;
}

/** The decision whether to apply a command. */
type CommandAdmission =
  /** The command is new. */
  | { readonly kind: "apply" }
  /** The command was applied before; `result` is null if the proposer has acknowledged it. */
  | { readonly kind: "duplicate"; readonly result: Uint8Array | null }
  /** The session is unknown. The command may be a duplicate, so it is not applied. */
  | { readonly kind: "expired" };

/** Makes an empty table. */
export function createSessionTable(): SessionTable {
  return { sessions: new Map() };
}

/** Opens a session; opening it again changes nothing. */
export function openSession(
  table: SessionTable,
  id: number,
  index: Index,
): void {
  const existing = table.sessions.get(id);
  if (existing) {
    existing.lastUsedIndex = index;
    return;
  }
  if (table.sessions.size >= MAX_SESSIONS) dropOldest(table);
  table.sessions.set(id, {
    lastUsedIndex: index,
    ackedBelow: 0,
    results: createSequenceMap(),
  });
}

function dropOldest(table: SessionTable): void {
  let oldest = 0;
  let oldestIndex = Infinity;
  for (const [id, session] of table.sessions) {
    if (session.lastUsedIndex >= oldestIndex) continue;
    oldest = id;
    oldestIndex = session.lastUsedIndex;
  }
  table.sessions.delete(oldest);
}

/** Decides whether a command is applied. */
export function admitCommand(
  table: SessionTable,
  id: CommandId,
  index: Index,
): CommandAdmission {
  const session = table.sessions.get(id.session);
  if (!session) return { kind: "expired" };
  session.lastUsedIndex = index;
  forget(session, id.ackedBelow);
  if (id.sequence < session.ackedBelow) {
    return { kind: "duplicate", result: null };
  }
  const result = session.results.get(id.sequence);
  return result ? { kind: "duplicate", result } : { kind: "apply" };
}

function forget(session: ProposerSession, ackedBelow: number): void {
  if (ackedBelow <= session.ackedBelow) return;
  session.ackedBelow = ackedBelow;
  session.results.dropBelow(ackedBelow);
}

/** Keeps the result of a command that was applied. */
export function storeSessionResult(
  table: SessionTable,
  id: CommandId,
  result: Uint8Array,
): void {
  const session = table.sessions.get(id.session);
  invariant(session !== undefined, `session ${id.session} is unknown`);
  session.results.set(id.sequence, result);
  invariant(
    session.results.size <= SESSION_WINDOW * 2,
    `session ${id.session} keeps ${session.results.size} results`,
  );
}

/** The kept result of a command, or undefined. */
export function sessionResultOf(
  table: SessionTable,
  session: number,
  sequence: number,
): Uint8Array | undefined {
  return table.sessions.get(session)?.results.get(sequence);
}

/**
 * Encodes a copy of the current table, one piece per session.
 *
 * @returns The pieces, for {@linkcode restoreSession}.
 */
export function snapshotSessions(table: SessionTable): Iterable<Uint8Array> {
  const copies = [...table.sessions].map(([id, session]) => ({
    id,
    lastUsedIndex: session.lastUsedIndex,
    ackedBelow: session.ackedBelow,
    results: [...session.results],
  }));
  return encodeAll(copies);
}

interface SessionCopy {
  readonly id: number;
  readonly lastUsedIndex: Index;
  readonly ackedBelow: number;
  readonly results: readonly (readonly [number, Uint8Array])[];
}

function* encodeAll(copies: readonly SessionCopy[]): Iterable<Uint8Array> {
  for (const copy of copies) yield encodeSession(copy);
}

function encodeSession(copy: SessionCopy): Uint8Array {
  let size = SESSION_HEADER_BYTES;
  for (const [, result] of copy.results) {
    size += RESULT_HEADER_BYTES + result.length;
  }
  const bytes = new Uint8Array(size);
  const view = new DataView(bytes.buffer);
  view.setFloat64(0, copy.id);
  view.setFloat64(8, copy.lastUsedIndex);
  view.setFloat64(16, copy.ackedBelow);
  view.setUint32(24, copy.results.length);
  let at = SESSION_HEADER_BYTES;
  for (const [sequence, result] of copy.results) {
    view.setFloat64(at, sequence);
    view.setUint32(at + 8, result.length);
    bytes.set(result, at + RESULT_HEADER_BYTES);
    at += RESULT_HEADER_BYTES + result.length;
  }
  return bytes;
}

/** Restores one session from a piece of {@linkcode snapshotSessions}. */
export function restoreSession(table: SessionTable, piece: Uint8Array): void {
  const view = new DataView(piece.buffer, piece.byteOffset, piece.byteLength);
  const results = createSequenceMap<Uint8Array>();
  let at = SESSION_HEADER_BYTES;
  for (let left = view.getUint32(24); left > 0; left--) {
    const length = view.getUint32(at + 8);
    const start = at + RESULT_HEADER_BYTES;
    results.set(view.getFloat64(at), piece.slice(start, start + length));
    at = start + length;
  }
  table.sessions.set(view.getFloat64(0), {
    lastUsedIndex: view.getFloat64(8),
    ackedBelow: view.getFloat64(16),
    results,
  });
}

/** Identifies a command, so that it is applied only once even if it is sent several times. */
export interface CommandId {
  readonly session: number;
  readonly sequence: number;
  /** The proposer no longer waits for any command with a lower sequence number. */
  readonly ackedBelow: number;
}

/** The content of a command entry. */
type SessionCommand =
  | { readonly kind: "open_session"; readonly session: number }
  | {
    readonly kind: "operation";
    readonly id: CommandId;
    readonly operation: RaftOperation;
  };

const KIND_CODES: ReadonlyMap<RaftOperationKind, number> = new Map(
  RAFT_OPERATION_KINDS.map((kind, code) => [kind, code]),
);

/** Encodes the command that opens a session. */
export function encodeOpenSession(session: number): Uint8Array {
  const bytes = new Uint8Array(7);
  bytes[0] = OPEN_SESSION;
  writeUint48(bytes, 1, session);
  return bytes;
}

/** Encodes an operation and its id into a slab. Entries created together are also freed together. */
export function encodeOperation(
  id: CommandId,
  operation: RaftOperation,
  slab: Slab,
): Uint8Array {
  const bytes = slab.allocate(COMMAND_HEADER_BYTES + operation.data.length);
  bytes[0] = OPERATION;
  writeUint48(bytes, 1, id.session);
  writeUint48(bytes, 7, id.sequence);
  writeUint48(bytes, 13, id.ackedBelow);
  bytes[19] = present(KIND_CODES.get(operation.kind), operation.kind);
  bytes.set(operation.data, COMMAND_HEADER_BYTES);
  return bytes;
}

/** Decodes a command; the operation's data is a view. */
export function decodeSessionCommand(bytes: Uint8Array): SessionCommand {
  const session = readUint48(bytes, 1);
  if (bytes[0] === OPEN_SESSION) return { kind: "open_session", session };
  const kind = present(
    RAFT_OPERATION_KINDS[bytes[19] ?? -1],
    `the operation kind ${bytes[19]}`,
  );
  return {
    kind: "operation",
    id: {
      session,
      sequence: readUint48(bytes, 7),
      ackedBelow: readUint48(bytes, 13),
    },
    operation: { kind, data: bytes.subarray(COMMAND_HEADER_BYTES) },
  };
}

/**
 * Extracts the proposed operation's data from an entry.
 *
 * @param entry An entry of the log.
 * @returns A view of the data, or null where the entry holds no operation.
 */
export function operationBytesOf({ kind, data }: Entry): Uint8Array | null {
  return kind === "command" && data[0] === OPERATION
    ? data.subarray(COMMAND_HEADER_BYTES)
    : null;
}

function writeUint48(bytes: Uint8Array, offset: number, value: number): void {
  const high = Math.floor(value / 0x100000000);
  const low = value >>> 0;
  bytes[offset] = high >>> 8;
  bytes[offset + 1] = high;
  bytes[offset + 2] = low >>> 24;
  bytes[offset + 3] = low >>> 16;
  bytes[offset + 4] = low >>> 8;
  bytes[offset + 5] = low;
}

function readUint48(bytes: Uint8Array, offset: number): number {
  const at = (i: number): number => bytes[offset + i] ?? 0;
  const high = at(0) * 0x100 + at(1);
  const low = at(2) * 0x1000000 + (at(3) << 16) + (at(4) << 8) + at(5);
  return high * 0x100000000 + low;
}
