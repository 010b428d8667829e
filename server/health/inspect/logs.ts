/**
 * Reads pgraft's log and PostgreSQL's server log in pages, for `pgraft ctl logs`.
 *
 * Each page has a cursor, `MARK-POSITION`, from which the next one continues. The mark detects that the position has
 * become meaningless, after a restart of pgraft or a rotation of the file. The page then reports a gap.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { nullIfMissing, readFully } from "../../../base/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { RecentLogEvent } from "../../platform/observe/logging.ts";
import type { LogPageJson } from "../schemas.ts";

/** Small enough for one message between nodes, even if JSON escapes every byte as six characters. */
const MAX_PAGE_BYTES = 1024 * 1024;
/** A cursor holds a digest of this many bytes before it, because rotation keeps the file and replaces its content. */
const MARK_BYTES = 256;
const MARK_CHARS = 12;
const LINE_FEED = 10;

/** Which part of a log is wanted. */
export interface LogPageRequest {
  /** The most lines to return. */
  readonly lines: number;
  /** The cursor of the previous page; empty for the end of the log. */
  readonly after: string;
}

function parseCursor(cursor: string): { mark: string; position: number } {
  const [, mark, position] = /^(\w+)-(\d{1,15})$/.exec(cursor) ?? [];
  if (mark !== undefined) return { mark, position: Number(position) };
  throw new Problem("bad_request", "Invalid value for after: expected the cursor from a previous response");
}

/**
 * Returns a part of the agent's log.
 *
 * @param events The retained events, oldest first, numbered consecutively from 1.
 * @param run Identifies this run of the process, and serves as the cursor's mark.
 */
export function pageOfAgentLog(
  events: readonly RecentLogEvent[],
  run: string,
  { lines, after }: LogPageRequest,
): LogPageJson {
  const newest = events.at(-1)?.sequence ?? 0;
  const { mark, position } = after === "" ? { mark: run, position: Math.max(0, newest - lines) } : parseCursor(after);
  // Numbering restarts with the process, so a cursor from an earlier run continues at the beginning.
  const isSameRun = mark === run;
  const seen = isSameRun ? position : 0;
  const page = events.filter(({ sequence }) => sequence > seen).slice(0, lines);
  const [first] = page;
  const wereEventsDropped = first !== undefined && first.sequence > seen + 1;
  return {
    lines: page.map(({ atMs, level, source, message }) => {
      const time = new Date(atMs).toISOString();
      return `${time} ${level.toUpperCase().padEnd(7)} ${source}: ${message}`;
    }),
    cursor: `${run}-${page.at(-1)?.sequence ?? seen}`,
    may_lack_lines: !isSameRun || wereEventsDropped,
  };
}

/** Reads up to `length` bytes. A missing file counts as empty. */
async function readRange(path: string, from: number, length: number): Promise<Uint8Array> {
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return new Uint8Array();
  const left = (await file.stat()).size - from;
  if (left <= 0) return new Uint8Array();

  const bytes = new Uint8Array(Math.min(length, left));
  await file.seek(from, Deno.SeekMode.Start);
  return bytes.subarray(0, await readFully(file, bytes));
}

/** Returns the cursor for the end of `bytes`, which begin at offset `from` of their file. */
function cursorAfter(from: number, bytes: Uint8Array): string {
  const hash = createHash("sha256").update(bytes.subarray(-MARK_BYTES));
  return `${hash.digest("hex").slice(0, MARK_CHARS)}-${from + bytes.length}`;
}

function linesOf(bytes: Uint8Array): string[] {
  if (bytes.length === 0) return [];
  return new TextDecoder().decode(bytes).replace(/\n$/, "").split("\n");
}

/** Reads the last `count` complete lines, within the last `maxBytes` of a file. Also returns the file's size. */
async function readTail(path: string, count: number, maxBytes: number): Promise<{ page: LogPageJson; size: number }> {
  const size = (await nullIfMissing(Deno.stat(path)))?.size ?? 0;
  const from = Math.max(0, size - maxBytes);
  const bytes = await readRange(path, from, maxBytes);
  const completeLines = bytes.subarray(0, bytes.lastIndexOf(LINE_FEED) + 1);
  // Unless the read began at the start of the file, its first line is partial.
  const all = linesOf(completeLines).slice(from === 0 ? 0 : 1);
  const lines = all.slice(Math.max(0, all.length - count));
  const gap = from > 0 && lines.length < count;
  return { page: { lines, cursor: cursorAfter(from, completeLines), may_lack_lines: gap }, size };
}

/** Returns the offset after at most `maxLines` complete lines that begin at `start`. */
function endOfLines(bytes: Uint8Array, start: number, maxLines: number): number {
  let end = start;
  for (let count = 0; count < maxLines; count++) {
    const lineFeed = bytes.indexOf(LINE_FEED, end);
    if (lineFeed === -1) {
      // An incomplete line is left for the next page. One that fills a whole page must be split to make progress.
      const fillsPage = count === 0 && bytes.length === MAX_PAGE_BYTES;
      return fillsPage ? bytes.length : end;
    }
    end = lineFeed + 1;
  }
  return end;
}

/** Reads the lines after a cursor. Returns null if the cursor does not match this file's content. */
async function readAfter(path: string, { lines, after }: LogPageRequest): Promise<LogPageJson | null> {
  const { position } = parseCursor(after);
  // Also read the bytes before the cursor, to verify its mark.
  const from = Math.max(0, position - MARK_BYTES);
  const bytes = await readRange(path, from, MAX_PAGE_BYTES);
  const start = position - from;
  if (cursorAfter(from, bytes.subarray(0, start)) !== after) return null;

  const end = endOfLines(bytes, start, lines);
  return {
    lines: linesOf(bytes.subarray(start, end)),
    cursor: cursorAfter(from, bytes.subarray(0, end)),
    may_lack_lines: false,
  };
}

/** Returns a part of PostgreSQL's log, also across its last rotation. */
export async function readServerLogPage(path: string, request: LogPageRequest): Promise<LogPageJson> {
  const rotated = `${path}.1`;
  if (request.after === "") {
    const { page, size } = await readTail(path, request.lines, MAX_PAGE_BYTES);
    const missingLines = request.lines - page.lines.length;
    if (missingLines === 0 || page.may_lack_lines) return page;

    // The current file has too few lines. Take the rest from the end of the rotated one.
    const older = (await readTail(rotated, missingLines, MAX_PAGE_BYTES - size)).page;
    return { ...page, lines: [...older.lines, ...page.lines], may_lack_lines: older.may_lack_lines };
  }

  const page = await readAfter(path, request);
  if (page !== null) return page;

  // The log has been rotated. Finish the rotated file, and then continue at the start of the new one.
  const rest = await readAfter(rotated, request);
  if (rest !== null && rest.lines.length > 0) return rest;

  // This cursor matches any file, so the recursion ends. If neither file matched the old one, lines may be lost.
  const after = cursorAfter(0, new Uint8Array());
  const first = await readServerLogPage(path, { ...request, after });
  return { ...first, may_lack_lines: rest === null };
}
