/**
 * The name and header of a log segment. The header repeats the log's state at the segment's start, so that recovery can
 * begin at any segment once the earlier ones are compacted away. Integers are little-endian.
 *
 * @module
 */
import { crc32 } from "node:zlib";
import { dataViewOf, invariant } from "../../base/mod.ts";
import type { HardState } from "../core/mod.ts";
import type { LogIdentity } from "../ports.ts";
import { FORMAT_VERSION, getUint53, isUnwritten, SECTOR_BYTES, setUint53 } from "./format.ts";
import { NewerFormatError } from "./errors.ts";
import { getHardState, type LogPosition, putHardState } from "./record.ts";

/** A segment's header fills its first sector. Magic, version and checksum keep their offsets in all versions. */
export const SEGMENT_HEADER_BYTES: number = SECTOR_BYTES;

const MAGIC = new TextEncoder().encode("PGRAFTLG");
/** The offsets of the fields that follow the magic. */
const FIELD = {
  version: 8,
  clusterIdBytes: 12,
  sequence: 16,
  nodeId: 24,
  incarnation: 32,
  hardState: 40,
  baseIndex: 64,
  baseTerm: 72,
  lastIndex: 80,
  lastTerm: 88,
  previousEnd: 96,
  clusterId: 112,
  crc: SEGMENT_HEADER_BYTES - 8,
} as const;
/** Ends the header. Segments start out as zeros, so a zero in its place reveals an incomplete write. */
const LAST_BYTE = 0xd3;
/** The longest cluster id, in UTF-8. */
const MAX_CLUSTER_ID_BYTES = 255;

/** A segment's header. It has the state that recovery needs to start at this segment. */
export interface SegmentHeader {
  readonly identity: LogIdentity;
  /** The segment's number; the first is 1. */
  readonly sequence: number;
  /** The offset at which the previous segment's records end; 0 in the first segment. */
  readonly previousEnd: number;
  /** The hard state when the segment was begun. */
  readonly hardState: HardState;
  /** The last compacted entry when the segment was begun. */
  readonly base: LogPosition;
  /** The log's last entry when the segment was begun. */
  readonly last: LogPosition;
}

/**
 * The result of inspecting a segment's header. An invalid one is `blank` if it was never written, `torn` if a crash may
 * have interrupted its write, and `damaged` if no crash explains it.
 */
export type SegmentHeaderInspection =
  | { readonly state: "header"; readonly header: SegmentHeader }
  | { readonly state: "blank" | "torn" | "damaged" };

/** Returns the file name of a segment. Names sort in numeric order. */
export function logSegmentName(sequence: number): string {
  return `${String(sequence).padStart(16, "0")}.log`;
}

/** Parses the number in a segment's file name; null for other files. */
export function segmentSequence(name: string): number | null {
  const digits = /^(\d{16})\.log$/.exec(name)?.[1];
  return digits === undefined ? null : Number(digits);
}

/**
 * Encodes a segment's header as one sector.
 *
 * @throws {RangeError} When the cluster id is too long.
 */
export function encodeSegmentHeader(header: SegmentHeader): Uint8Array {
  const { identity } = header;
  const clusterId = new TextEncoder().encode(identity.clusterId);
  if (clusterId.length > MAX_CLUSTER_ID_BYTES) {
    throw new RangeError(
      `Cluster ID of ${clusterId.length} bytes exceeds the limit of ${MAX_CLUSTER_ID_BYTES} bytes`,
    );
  }
  const bytes = new Uint8Array(SEGMENT_HEADER_BYTES);
  const view = dataViewOf(bytes);
  bytes.set(MAGIC);
  view.setUint32(FIELD.version, FORMAT_VERSION, true);
  view.setUint32(FIELD.clusterIdBytes, clusterId.length, true);
  setUint53(view, FIELD.sequence, header.sequence);
  setUint53(view, FIELD.nodeId, identity.nodeId);
  setUint53(view, FIELD.incarnation, identity.incarnation);
  putHardState(view, FIELD.hardState, header.hardState);
  setUint53(view, FIELD.baseIndex, header.base.index);
  setUint53(view, FIELD.baseTerm, header.base.term);
  setUint53(view, FIELD.lastIndex, header.last.index);
  setUint53(view, FIELD.lastTerm, header.last.term);
  setUint53(view, FIELD.previousEnd, header.previousEnd);
  bytes.set(clusterId, FIELD.clusterId);
  view.setUint32(FIELD.crc, crc32(bytes.subarray(0, FIELD.crc)), true);
  bytes[SEGMENT_HEADER_BYTES - 1] = LAST_BYTE;
  return bytes;
}

/**
 * Validates and decodes a segment's header, or says why there is none. `name` is for the error.
 *
 * @throws {NewerFormatError} When a newer version wrote it.
 */
export function inspectSegmentHeader(bytes: Uint8Array, name: string): SegmentHeaderInspection {
  if (bytes.length < SEGMENT_HEADER_BYTES) return isUnwritten(bytes) ? { state: "blank" } : { state: "torn" };
  const head = bytes.subarray(0, SEGMENT_HEADER_BYTES);
  const view = dataViewOf(head);
  const hasMarkers = MAGIC.every((byte, i) => head[i] === byte) && head[SEGMENT_HEADER_BYTES - 1] === LAST_BYTE;
  const hasValidCrc = view.getUint32(FIELD.crc, true) === crc32(head.subarray(0, FIELD.crc));
  if (!hasMarkers || !hasValidCrc) {
    if (isUnwritten(head)) return { state: "blank" };
    // An interrupted write leaves the original zero at one end or the other.
    const torn = head[0] === 0 || head[SEGMENT_HEADER_BYTES - 1] === 0;
    return { state: torn ? "torn" : "damaged" };
  }

  // The checksum comes first, so that a damaged version field is not reported as a newer format.
  const version = view.getUint32(FIELD.version, true);
  if (version > FORMAT_VERSION) throw new NewerFormatError(name, version);
  return { state: "header", header: decodeHeader(head, view) };
}

function decodeHeader(head: Uint8Array, view: DataView): SegmentHeader {
  const length = view.getUint32(FIELD.clusterIdBytes, true);
  invariant(length <= MAX_CLUSTER_ID_BYTES, `cluster id of ${length} bytes in a valid header`);
  const clusterId = head.subarray(FIELD.clusterId, FIELD.clusterId + length);
  return {
    identity: {
      clusterId: new TextDecoder().decode(clusterId),
      nodeId: getUint53(view, FIELD.nodeId),
      incarnation: getUint53(view, FIELD.incarnation),
    },
    sequence: getUint53(view, FIELD.sequence),
    previousEnd: getUint53(view, FIELD.previousEnd),
    hardState: getHardState(view, FIELD.hardState),
    base: { index: getUint53(view, FIELD.baseIndex), term: getUint53(view, FIELD.baseTerm) },
    last: { index: getUint53(view, FIELD.lastIndex), term: getUint53(view, FIELD.lastTerm) },
  };
}
