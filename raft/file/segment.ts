import { crc32 } from "node:zlib";
import { invariant } from "../../base/mod.ts";
import type { HardState } from "../core/mod.ts";
import type { LogIdentity } from "../ports.ts";
import { NewerFormatError } from "./errors.ts";
import {
  dataViewOf,
  FORMAT_VERSION,
  getUint53,
  isUnwritten,
  SECTOR_BYTES,
  setUint53,
} from "./format.ts";
import { getHardState, type LogPosition, putHardState } from "./record.ts";

/** A segment's header fills its first sector. Magic, version and checksum keep their offsets in all versions. */
export const SEGMENT_HEADER_BYTES: number = SECTOR_BYTES;

const MAGIC = new TextEncoder().encode("PGRAFTLG");
const CLUSTER_AT = 112;
const CRC_AT = SEGMENT_HEADER_BYTES - 8;
const LAST_BYTE = 0xd3;
/** The longest cluster id, in UTF-8. */
const MAX_CLUSTER_ID_BYTES = 255;

/** A segment's header. It has the state that recovery needs to start at this segment. */
export interface SegmentHeader {
  readonly identity: LogIdentity;
  /** The segment's number; the first is 1. */
  readonly sequence: number;
  /** Where the segment before ends; 0 in the first. */
  readonly previousEnd: number;
  /** The hard state when the segment was begun. */
  readonly hardState: HardState;
  /** The log's base when the segment was begun. */
  readonly base: LogPosition;
  /** The log's last entry when the segment was begun. */
  readonly last: LogPosition;
}

/** The result of inspecting a segment's header; see `RecordInspection` for the states. */
export type SegmentHeaderInspection =
  | { readonly state: "header"; readonly header: SegmentHeader }
  | { readonly state: "blank" | "torn" | "damaged" };

/**
 * Returns the file name of a segment.
 *
 * @param sequence Its number.
 * @returns The name; names sort as numbers do.
 */
export function logSegmentName(sequence: number): string {
  return `${String(sequence).padStart(16, "0")}.log`;
}

/**
 * Reads the number out of a segment's file name.
 *
 * @param name Any file name.
 * @returns The number, or null when it is no segment.
 */
export function segmentSequence(name: string): number | null {
  const digits = /^(\d{16})\.log$/.exec(name)?.[1];
  return digits === undefined ? null : Number(digits);
}

/**
 * Encodes a segment's header.
 *
 * @param header The header.
 * @returns One sector.
 * @throws {RangeError} When the cluster id is too long.
 */
export function encodeSegmentHeader(header: SegmentHeader): Uint8Array {
  const { identity } = header;
  const clusterId = new TextEncoder().encode(identity.clusterId);
  if (clusterId.length > MAX_CLUSTER_ID_BYTES) {
    throw new RangeError(
      `Cluster id of ${clusterId.length} bytes exceeds ${MAX_CLUSTER_ID_BYTES}: choose a shorter one`,
    );
  }
  const bytes = new Uint8Array(SEGMENT_HEADER_BYTES);
  const view = dataViewOf(bytes);
  bytes.set(MAGIC);
  view.setUint32(8, FORMAT_VERSION, true);
  view.setUint32(12, clusterId.length, true);
  setUint53(view, 16, header.sequence);
  setUint53(view, 24, identity.nodeId);
  setUint53(view, 32, identity.incarnation);
  putHardState(view, 40, header.hardState);
  setUint53(view, 64, header.base.index);
  setUint53(view, 72, header.base.term);
  setUint53(view, 80, header.last.index);
  setUint53(view, 88, header.last.term);
  setUint53(view, 96, header.previousEnd);
  bytes.set(clusterId, CLUSTER_AT);
  view.setUint32(CRC_AT, crc32(bytes.subarray(0, CRC_AT)), true);
  bytes[SEGMENT_HEADER_BYTES - 1] = LAST_BYTE;
  return bytes;
}

/**
 * Validates and decodes a segment's header.
 *
 * @param bytes The segment.
 * @param name Its name, for the error.
 * @returns The header, or why there is none.
 * @throws {NewerFormatError} When a newer version wrote it.
 */
export function inspectSegmentHeader(
  bytes: Uint8Array,
  name: string,
): SegmentHeaderInspection {
  if (bytes.length < SEGMENT_HEADER_BYTES) {
    return isUnwritten(bytes) ? { state: "blank" } : { state: "torn" };
  }
  const head = bytes.subarray(0, SEGMENT_HEADER_BYTES);
  const view = dataViewOf(head);
  const whole = MAGIC.every((byte, at) => head[at] === byte) &&
    view.getUint32(CRC_AT, true) === crc32(head.subarray(0, CRC_AT)) &&
    head[SEGMENT_HEADER_BYTES - 1] === LAST_BYTE;
  if (!whole) {
    if (isUnwritten(head)) return { state: "blank" };
    const torn = head[0] === 0 || head[SEGMENT_HEADER_BYTES - 1] === 0;
    return { state: torn ? "torn" : "damaged" };
  }
  const version = view.getUint32(8, true);
  if (version > FORMAT_VERSION) {
    throw new NewerFormatError(name, version, FORMAT_VERSION);
  }
  return { state: "header", header: decodeHeader(head, view) };
}

function decodeHeader(head: Uint8Array, view: DataView): SegmentHeader {
  const length = view.getUint32(12, true);
  invariant(
    length <= MAX_CLUSTER_ID_BYTES,
    `cluster id of ${length} bytes in a valid header`,
  );
  const clusterId = head.subarray(CLUSTER_AT, CLUSTER_AT + length);
  return {
    identity: {
      clusterId: new TextDecoder().decode(clusterId),
      nodeId: getUint53(view, 24),
      incarnation: getUint53(view, 32),
    },
    sequence: getUint53(view, 16),
    previousEnd: getUint53(view, 96),
    hardState: getHardState(view, 40),
    base: { index: getUint53(view, 64), term: getUint53(view, 72) },
    last: { index: getUint53(view, 80), term: getUint53(view, 88) },
  };
}
