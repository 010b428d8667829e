import {
  finishWriter,
  varintSize,
  writeByte,
  writeVarint,
} from "../../base/mod.ts";
import {
  ACCEPTED,
  decodeMachineRefusal,
  type MachineRefusal,
  unreadableResultError,
} from "./result.ts";
import {
  createVarintReader,
  createVarintWriter,
  isFullyRead,
  readByte,
  readVarint,
} from "./wire.ts";

/** An operation on a log. */
export interface LogOperation {
  readonly type: "append";
  readonly data: Uint8Array;
}

/** The result of a log operation. */
export type LogResult =
  | { readonly type: "appended"; readonly position: number }
  | MachineRefusal;

const APPEND = 1;

/**
 * Encodes an operation for a log.
 *
 * @param operation The operation.
 * @returns The `data` of a `RaftOperation`.
 */
export function encodeLogOperation(operation: LogOperation): Uint8Array {
  const data = new Uint8Array(1 + operation.data.length);
  data[0] = APPEND;
  data.set(operation.data, 1);
  return data;
}

/**
 * Decodes an operation.
 *
 * @param data The output of {@linkcode encodeLogOperation}.
 * @returns The operation, with a view of `data`; null if the bytes are malformed.
 */
export function decodeLogOperation(data: Uint8Array): LogOperation | null {
  if (data[0] !== APPEND) return null;
  return { type: "append", data: data.subarray(1) };
}

/**
 * Encodes the result of an append.
 *
 * @param position The entry's position.
 * @returns The result.
 */
export function encodeAppended(position: number): Uint8Array {
  const writer = createVarintWriter(1 + varintSize(position));
  writeByte(writer, ACCEPTED);
  writeVarint(writer, position);
  return finishWriter(writer);
}

/**
 * Decodes the result of a log operation.
 *
 * @param data What `applyOperation` returned.
 * @returns The entry's position, or the refusal.
 * @throws {RangeError} If the bytes are not a log result.
 */
export function decodeLogResult(data: Uint8Array): LogResult {
  const refusal = decodeMachineRefusal(data);
  if (refusal !== null) return refusal;
  const reader = createVarintReader(data);
  readByte(reader);
  const position = readVarint(reader);
  if (!isFullyRead(reader)) throw unreadableResultError();
  return { type: "appended", position };
}
