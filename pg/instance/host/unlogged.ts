/**
 * Finds the unlogged relations that contain data. Recovery resets each unlogged relation to its init fork, so a start
 * as a standby would lose that data.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { MAX_OUTPUT_CHARS, runCommand } from "./subprocess.ts";
import { versionDirectory } from "./tablespaces.ts";

const LIST_TIMEOUT_MS = 30_000;
const INIT_FORK = "_init";
/** The page header has a WAL position and a checksum, which differ between equal pages. */
const PAGE_HEADER_BYTES = 24;
/** PostgreSQL's SEQ_MAGIC, in the special space at the end of a sequence's page. */
const SEQUENCE_MAGIC = 0x1717;
const SEQUENCE_SPECIAL_BYTES = 8;
/** The largest block size that PostgreSQL can be built with. */
const MAX_PAGE_BYTES = 32 * 1024;

/**
 * The unlogged tables and sequences of a stopped server that a start in recovery would reset, as
 * `DATABASE_OID/FILENODE`.
 */
export async function listNonEmptyUnlogged(dataDir: string, major: number): Promise<string[]> {
  // A tablespace's directory may also hold the files of other data directories, or a lost+found that only root can
  // read.
  const version = await versionDirectory(dataDir, major);
  const tablespaces = (await listNames(join(dataDir, "pg_tblspc"))).map((oid) =>
    join(dataDir, "pg_tblspc", oid, version)
  );

  // Use find(1): listing every relation file here would occupy the event loop, which also runs Raft.
  const args = ["-L", join(dataDir, "base"), ...tablespaces, "-name", `*${INIT_FORK}`];
  const result = await runCommand("find", args, { timeoutMs: LIST_TIMEOUT_MS });
  const isTruncated = result.stdout.length >= MAX_OUTPUT_CHARS;
  if (result.code !== 0 || isTruncated) {
    throw new Error("Could not list the files of unlogged relations");
  }

  const nonEmpty: string[] = [];
  for (const file of result.stdout.split("\n").filter((line) => line !== "")) {
    const path = file.slice(0, -INIT_FORK.length);
    if (await hasData(path)) nonEmpty.push(join(basename(dirname(path)), basename(path)));
  }
  return nonEmpty;
}

/** Whether a table or sequence differs from its init fork. Indexes are ignored, because their tables are listed. */
async function hasData(path: string): Promise<boolean> {
  const { size } = await Deno.stat(path + INIT_FORK);
  // A table's init fork is empty, and a sequence's is a single page with its magic number. Anything else is an index.
  if (size === 0) return (await Deno.stat(path)).size > 0;
  if (size > MAX_PAGE_BYTES) return false;

  const initialPage = await Deno.readFile(path + INIT_FORK);
  const magic = new DataView(initialPage.buffer).getUint32(size - SEQUENCE_SPECIAL_BYTES, true);
  if (magic !== SEQUENCE_MAGIC) return false;
  const page = await Deno.readFile(path);
  // A promotion may leave a page of zeros.
  if (page.every((byte) => byte === 0)) return false;
  return page.some((byte, offset) => offset >= PAGE_HEADER_BYTES && byte !== initialPage[offset]);
}
