/**
 * The on-disk format of a snapshot. Integers are little-endian.
 *
 * ```text
 * prefix | metadata as JSON | content | a CRC-32 for each block of content | trailer
 * ```
 *
 * Prefix and metadata together are the header. The size and the checksums come last, because the content is streamed.
 *
 * @module
 */
import { crc32 } from "node:zlib";
import { dataViewOf, decodeJson, encodeJson } from "../../base/mod.ts";
import type { Index, SnapshotMeta, Term } from "../core/mod.ts";
import type { StoreFile } from "./file_system.ts";
import { CorruptLogError, NewerFormatError } from "./errors.ts";
import { FORMAT_VERSION, getUint53, setUint53 } from "./format.ts";

/** Each block of a snapshot's content has its own checksum, so that any part read can be checked. */
export const SNAPSHOT_BLOCK_BYTES = 64 * 1024;

const MAGIC = new TextEncoder().encode("PGRAFTSN");
const END_MAGIC = new TextEncoder().encode("NSTFARGP");
const PREFIX_BYTES = 20;
/** The offsets of the prefix's fields after the magic. `crc` covers the bytes before it, and the metadata. */
const PREFIX = { version: 8, metaBytes: 12, crc: 16 } as const;
const TRAILER_BYTES = 32;
/** The offsets of the trailer's fields. `crc` covers the block checksums and the bytes before it. */
const TRAILER = { contentBytes: 0, blockBytes: 8, headerCrc: 12, crc: 16, magic: 24 } as const;
const CRC_BYTES = 4;
/** The size of one read while a whole snapshot is verified. */
const VERIFY_READ_BYTES = 16 * SNAPSHOT_BLOCK_BYTES;
const MAX_META_BYTES = 1024 * 1024;

/** The header of a snapshot file. */
interface SnapshotFileHeader extends Omit<SnapshotMeta, "sizeBytes"> {
  readonly clusterId: string;
}

/** A complete snapshot's file. */
export interface SnapshotFile {
  readonly name: string;
  readonly meta: SnapshotMeta;
  readonly clusterId: string;
  /** Where the content begins. */
  readonly contentAt: number;
  /** The checksum of each block. */
  readonly blockCrcs: Uint32Array;
}

/** Returns the file name of a snapshot. Names sort in index order. */
export function snapshotName(index: Index, term: Term): string {
  const pad = (value: number): string => String(value).padStart(16, "0");
  return `${pad(index)}-${pad(term)}.snapshot`;
}

/** Whether a file name is that of a committed snapshot, and not of a temporary or other file. */
export function isSnapshotName(name: string): boolean {
  return /^\d{16}-\d{16}\.snapshot$/.test(name);
}

/** Encodes a snapshot's header. */
export function encodeSnapshotFileHeader(head: SnapshotFileHeader): Uint8Array {
  const json = encodeJson(head);
  const bytes = new Uint8Array(PREFIX_BYTES + json.length);
  const view = dataViewOf(bytes);
  bytes.set(MAGIC);
  view.setUint32(PREFIX.version, FORMAT_VERSION, true);
  view.setUint32(PREFIX.metaBytes, json.length, true);
  bytes.set(json, PREFIX_BYTES);
  view.setUint32(PREFIX.crc, crc32(json, crc32(bytes.subarray(0, PREFIX.crc))), true);
  return bytes;
}

/** Encodes what comes after a snapshot's content: the blocks' checksums and a trailer. `head` is the encoded header. */
export function encodeSnapshotTrailer(
  head: Uint8Array,
  contentBytes: number,
  blockCrcs: readonly number[],
): Uint8Array {
  const trailerAt = blockCrcs.length * CRC_BYTES;
  const bytes = new Uint8Array(trailerAt + TRAILER_BYTES);
  const view = dataViewOf(bytes);
  blockCrcs.forEach((crc, block) => view.setUint32(block * CRC_BYTES, crc, true));
  setUint53(view, trailerAt + TRAILER.contentBytes, contentBytes);
  view.setUint32(trailerAt + TRAILER.blockBytes, SNAPSHOT_BLOCK_BYTES, true);
  view.setUint32(trailerAt + TRAILER.headerCrc, crc32(head), true);
  view.setUint32(trailerAt + TRAILER.crc, crc32(bytes.subarray(0, trailerAt + TRAILER.crc)), true);
  bytes.set(END_MAGIC, trailerAt + TRAILER.magic);
  return bytes;
}

/** A snapshot's open file. Errors name its path. */
export interface SnapshotSource {
  readonly file: StoreFile;
  readonly name: string;
  readonly path: string;
}

async function readExactly({ file, path }: SnapshotSource, offset: number, length: number): Promise<Uint8Array> {
  const bytes = new Uint8Array(length);
  const count = await file.read(offset, bytes);
  if (count < length) throw new CorruptLogError(path, offset + count, "unexpected end of file");
  return bytes;
}

/** Reads and verifies the header. Also returns its raw bytes, whose checksum the trailer repeats. */
async function readHeader(source: SnapshotSource): Promise<{ headerBytes: Uint8Array; header: SnapshotFileHeader }> {
  const { name, path } = source;
  const prefix = await readExactly(source, 0, PREFIX_BYTES);
  const view = dataViewOf(prefix);
  if (!MAGIC.every((byte, position) => prefix[position] === byte)) {
    throw new CorruptLogError(path, 0, "invalid snapshot magic number");
  }
  const length = view.getUint32(PREFIX.metaBytes, true);
  // The length is not verified yet, so bound it before allocating.
  if (length > MAX_META_BYTES) throw new CorruptLogError(path, PREFIX.metaBytes, "the header is too long");

  const bytes = await readExactly(source, 0, PREFIX_BYTES + length);
  const json = bytes.subarray(PREFIX_BYTES);
  const crc = crc32(json, crc32(bytes.subarray(0, PREFIX.crc)));
  if (crc !== view.getUint32(PREFIX.crc, true)) {
    throw new CorruptLogError(path, PREFIX_BYTES, "header checksum mismatch");
  }
  const version = view.getUint32(PREFIX.version, true);
  if (version > FORMAT_VERSION) throw new NewerFormatError(name, version);
  // The checksum and version are valid, so the JSON needs no validation.
  return { headerBytes: bytes, header: decodeJson(json) };
}

/** Reads and verifies everything but the content. */
async function readSnapshotFile(source: SnapshotSource): Promise<SnapshotFile> {
  const { file, name, path } = source;
  const size = await file.size();
  const { headerBytes, header } = await readHeader(source);

  const trailerAt = size - TRAILER_BYTES;
  if (trailerAt < headerBytes.length) throw new CorruptLogError(path, size, "unexpected end of file");
  const trailer = await readExactly(source, trailerAt, TRAILER_BYTES);
  const view = dataViewOf(trailer);
  const sizeBytes = getUint53(view, TRAILER.contentBytes);
  const blocks = Math.ceil(sizeBytes / SNAPSHOT_BLOCK_BYTES);
  const tableAt = headerBytes.length + sizeBytes;
  const hasMagic = END_MAGIC.every((byte, i) => trailer[TRAILER.magic + i] === byte);
  const matchesSize = tableAt + blocks * CRC_BYTES === trailerAt;
  const matchesHeader = view.getUint32(TRAILER.headerCrc, true) === crc32(headerBytes);
  if (!hasMagic || !matchesSize || !matchesHeader) {
    throw new CorruptLogError(path, trailerAt, "invalid trailer");
  }

  const table = await readExactly(source, tableAt, blocks * CRC_BYTES);
  const crc = crc32(trailer.subarray(0, TRAILER.crc), crc32(table));
  if (crc !== view.getUint32(TRAILER.crc, true)) {
    throw new CorruptLogError(path, tableAt, "trailer checksum mismatch");
  }
  const blockCrcs = new Uint32Array(blocks);
  const tableView = dataViewOf(table);
  for (let block = 0; block < blocks; block++) blockCrcs[block] = tableView.getUint32(block * CRC_BYTES, true);

  const { clusterId, ...meta } = header;
  return { name, meta: { ...meta, sizeBytes }, clusterId, contentAt: headerBytes.length, blockCrcs };
}

/**
 * Reads a part of a snapshot's content and verifies its checksums. `offset` counts from the start of the content.
 * The result is shorter than `length`, or empty, if the content ends first.
 *
 * @throws {CorruptLogError} When it is damaged.
 */
export async function readBlocks(
  source: SnapshotSource,
  snapshot: SnapshotFile,
  offset: number,
  length: number,
): Promise<Uint8Array> {
  const size = snapshot.meta.sizeBytes;
  const end = Math.min(size, offset + length);
  if (offset >= end) return new Uint8Array(0);

  // Checksums cover whole blocks, so widen the range to block boundaries.
  const firstBlock = Math.floor(offset / SNAPSHOT_BLOCK_BYTES);
  const from = firstBlock * SNAPSHOT_BLOCK_BYTES;
  const to = Math.ceil(end / SNAPSHOT_BLOCK_BYTES) * SNAPSHOT_BLOCK_BYTES;
  const span = Math.min(size, to) - from;
  const bytes = await readExactly(source, snapshot.contentAt + from, span);
  for (let position = 0; position < span; position += SNAPSHOT_BLOCK_BYTES) {
    const block = bytes.subarray(position, position + SNAPSHOT_BLOCK_BYTES);
    const blockIndex = firstBlock + position / SNAPSHOT_BLOCK_BYTES;
    if (crc32(block) !== snapshot.blockCrcs[blockIndex]) {
      const where = snapshot.contentAt + from + position;
      throw new CorruptLogError(source.path, where, "block checksum mismatch");
    }
  }
  return bytes.subarray(offset - from, end - from);
}

/**
 * Reads a snapshot file's metadata and verifies all of its checksums.
 *
 * @throws {CorruptLogError} When it is incomplete or damaged.
 * @throws {NewerFormatError} When a newer version wrote it.
 */
export async function checkSnapshotFile(source: SnapshotSource): Promise<SnapshotFile> {
  const snapshot = await readSnapshotFile(source);
  for (let offset = 0; offset < snapshot.meta.sizeBytes; offset += VERIFY_READ_BYTES) {
    await readBlocks(source, snapshot, offset, VERIFY_READ_BYTES);
  }
  return snapshot;
}
