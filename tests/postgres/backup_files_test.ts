/**
 * Tests the parts of a clone, the copy of a running server's data directory, that need no server: the frames of its
 * stream, and which files it reads and how. A frame is two big-endian lengths, a JSON header, and binary data.
 *
 * @module
 */
import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { BackupFormatError, readPieces } from "../../pg/instance/clone/file_pieces.ts";
import { decodeDataFrames, encodeDataFrame } from "../../pg/instance/clone/frames.ts";
import { namesToCopy } from "../../pg/instance/clone/listing.ts";
import { walSegmentName } from "../../pg/instance/wal/file_names.ts";

const MB = 1024 * 1024;

/** A stream of three frames with the headers "a", "b" and "c". Only the second has data. */
function encodeThreeFrames(): Uint8Array {
  return Uint8Array.of(...encodeDataFrame("a"), ...encodeDataFrame("b", new Uint8Array(999)), ...encodeDataFrame("c"));
}

/** Decodes a stream that arrives in chunks of `chunkBytes`. */
function decode(stream: Uint8Array, chunkBytes = 64): Promise<{ header: unknown; dataBytes: number }[]> {
  const chunks: Uint8Array[] = [];
  for (let at = 0; at < stream.length; at += chunkBytes) chunks.push(stream.subarray(at, at + chunkBytes));
  const frames = decodeDataFrames(ReadableStream.from(chunks));
  return Array.fromAsync(frames, ({ header, data }) => ({ header, dataBytes: data.length }));
}

Deno.test("decodeDataFrames() reassembles frames from chunks of any size", async () => {
  const stream = Uint8Array.of(
    ...encodeDataFrame("a"),
    ...encodeDataFrame("b", new Uint8Array(999)),
    ...encodeDataFrame("c"),
  );

  // The sizes range from a single byte to more than the whole stream.
  for (const chunkBytes of [1, 7, 100, 5000]) {
    const frames = await decode(stream, chunkBytes);

    assertEquals(frames, [
      { header: "a", dataBytes: 0 },
      { header: "b", dataBytes: 999 },
      { header: "c", dataBytes: 0 },
    ]);
  }
});

Deno.test("decodeDataFrames() rejects a stream that ends within a frame", async () => {
  const withoutLastByte = encodeThreeFrames().subarray(0, -1);

  await assertRejects(() => decode(withoutLastByte), BackupFormatError);
});

Deno.test("decodeDataFrames() rejects an oversized frame", async () => {
  const stream = encodeThreeFrames();
  // This is the most significant byte of the first header's length, which becomes almost 4 GB.
  stream[0] = 0xff;

  await assertRejects(() => decode(stream), BackupFormatError, "Invalid frame size");
});

/** Reads a file with this content, or a missing one for null, in pieces of four bytes. */
async function piecesOf(content: string | null, maxBytes?: number): Promise<{ offset: number; text: string }[]> {
  await using cleanup = new AsyncDisposableStack();
  const directory = cleanup.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  if (content !== null) await Deno.writeTextFile(join(directory, "file"), content);
  const pieces = readPieces(directory, "file", new Uint8Array(4), maxBytes);
  return await Array.fromAsync(pieces, ({ offset, data }) => ({ offset, text: new TextDecoder().decode(data) }));
}

Deno.test("readPieces() splits a file into pieces of the buffer's size", async () => {
  assertEquals(await piecesOf("abcdefgh"), [{ offset: 0, text: "abcd" }, { offset: 4, text: "efgh" }]);
});

Deno.test("readPieces() stops at the limit", async () => {
  const maxBytes = 5;

  assertEquals(await piecesOf("abcdefgh", maxBytes), [{ offset: 0, text: "abcd" }, { offset: 4, text: "e" }]);
});

Deno.test("readPieces() yields one empty piece for an empty file", async () => {
  assertEquals(await piecesOf(""), [{ offset: 0, text: "" }]);
});

Deno.test("readPieces() yields nothing for a missing file", async () => {
  assertEquals(await piecesOf(null), []);
});

/**
 * Asserts which of a database's files are copied, both in the default tablespace and in another. The OIDs in the paths
 * are arbitrary. PostgreSQL names a relation's files `NUMBER[_FORK][.SEGMENT]`.
 */
function assertCopies(names: string[], expected: string[]): void {
  assertEquals([...namesToCopy("base/5", names)], expected);
  assertEquals([...namesToCopy("pg_tblspc/9/PG_15_2/5", names)], expected);
}

Deno.test("namesToCopy() keeps every segment and fork of an ordinary relation", () => {
  assertCopies(["1", "1.1", "1_fsm"], ["1", "1.1", "1_fsm"]);
});

Deno.test("namesToCopy() keeps only the init fork of an unlogged relation", () => {
  // Relation 2 is unlogged, because it has an init fork. Relation 1 is an ordinary one.
  assertCopies(["1", "2", "2_init", "2_vm"], ["1", "2_init"]);
});

Deno.test("namesToCopy() omits temporary relations and files", () => {
  // The files of a temporary relation begin with t and the number of its backend.
  assertCopies(["t3_4", "t3_4_fsm", "pgsql_tmp8.1"], []);
});

Deno.test("namesToCopy() omits only the relation cache among a database's other files", () => {
  // pg_internal.init is the relation cache, which a server rebuilds.
  assertCopies(["pg_filenode.map", "pg_internal.init.7", "PG_VERSION"], ["pg_filenode.map", "PG_VERSION"]);
});

Deno.test("namesToCopy() omits the running server's files at the top of the data directory", () => {
  // A name that ends in .pgraft-new is one of pgraft's unfinished writes.
  const topLevel = ["backup_label", "postmaster.pid", "pg_hba.conf", "x.pgraft-new"];

  assertEquals([...namesToCopy("", topLevel)], ["pg_hba.conf"]);
});

Deno.test("walSegmentName() names WAL files as PostgreSQL does", () => {
  // A name is three hexadecimal numbers of eight digits: the timeline, the completed 4 GB of WAL, and the segment
  // within the current 4 GB. Those hold 256 segments of 16 MB, or 4 of 1 GB.
  const cases = [
    { timeline: 1, segment: 1, segmentBytes: 16 * MB, name: "000000010000000000000001" },
    { timeline: 26, segment: 256, segmentBytes: 16 * MB, name: "0000001A0000000100000000" },
    { timeline: 1, segment: 5, segmentBytes: 1024 * MB, name: "000000010000000100000001" },
  ];

  for (const { timeline, segment, segmentBytes, name } of cases) {
    assertEquals(walSegmentName(timeline, segment, segmentBytes), name);
  }
});
