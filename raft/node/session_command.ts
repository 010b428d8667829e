/**
 * The encoding of a command entry, which either opens a client session or carries an operation in one. `sessions.ts`
 * uses the ID in its header to detect duplicates.
 *
 * The layouts, with sizes in bytes:
 *
 *     open session:  type (1) | session (6)
 *     operation:     type (1) | session (6) | sequence (6) | ackedBelow (6) | operation kind (1) | data
 *
 * @module
 */
import { present, type Slab } from "../../base/mod.ts";
import { RAFT_OPERATION_KINDS, type RaftOperation } from "../ports.ts";

/** The size of a command's header, which precedes the operation's data. */
export const COMMAND_HEADER_BYTES = 20;
/** The offsets of the header's fields. */
const COMMAND = { type: 0, session: 1, sequence: 7, ackedBelow: 13, operationKind: 19 } as const;
const UINT48_BYTES = 6;

// The types of command.
const OPEN_SESSION = 0;
const OPERATION = 1;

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
  | { readonly kind: "operation"; readonly id: CommandId; readonly operation: RaftOperation };

/** Encodes the command that registers a session. It must be applied before any operation of that session. */
export function encodeOpenSession(session: number): Uint8Array {
  const bytes = new Uint8Array(COMMAND.session + UINT48_BYTES);
  bytes[COMMAND.type] = OPEN_SESSION;
  writeUint48(bytes, COMMAND.session, session);
  return bytes;
}

/** Encodes an operation and its ID. Entries share the slab's buffers, since neighbours are compacted together. */
export function encodeOperation(id: CommandId, operation: RaftOperation, slab: Slab): Uint8Array {
  const bytes = slab.allocate(COMMAND_HEADER_BYTES + operation.data.length);
  bytes[COMMAND.type] = OPERATION;
  writeUint48(bytes, COMMAND.session, id.session);
  writeUint48(bytes, COMMAND.sequence, id.sequence);
  writeUint48(bytes, COMMAND.ackedBelow, id.ackedBelow);
  bytes[COMMAND.operationKind] = RAFT_OPERATION_KINDS.indexOf(operation.kind);
  bytes.set(operation.data, COMMAND_HEADER_BYTES);
  return bytes;
}

/** Decodes the output of an encoder above; the length is not validated. The operation's data is a view of `bytes`. */
export function decodeSessionCommand(bytes: Uint8Array): SessionCommand {
  const session = readUint48(bytes, COMMAND.session);
  if (bytes[COMMAND.type] === OPEN_SESSION) return { kind: "open_session", session };
  const code = bytes[COMMAND.operationKind];
  const kind = present(code === undefined ? undefined : RAFT_OPERATION_KINDS[code], `the operation kind ${code}`);
  return {
    kind: "operation",
    id: { session, sequence: readUint48(bytes, COMMAND.sequence), ackedBelow: readUint48(bytes, COMMAND.ackedBelow) },
    operation: { kind, data: bytes.subarray(COMMAND_HEADER_BYTES) },
  };
}

/** Big-endian. A `Uint8Array` keeps the lowest eight bits of what is assigned. */
function writeUint48(bytes: Uint8Array, offset: number, value: number): void {
  let rest = value;
  for (let i = UINT48_BYTES - 1; i >= 0; i--) {
    bytes[offset + i] = rest;
    rest = Math.floor(rest / 256);
  }
}

function readUint48(bytes: Uint8Array, offset: number): number {
  let value = 0;
  for (let i = 0; i < UINT48_BYTES; i++) value = value * 256 + (bytes[offset + i] ?? 0);
  return value;
}
