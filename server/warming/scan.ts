/**
 * Lists the primary's hot pages. PostgreSQL does all work that grows with `shared_buffers`.
 *
 * The scan needs only pg_buffercache's library, and not its extension. It declares the function in a transaction that
 * is never committed, so nothing remains in any database.
 *
 * @module
 */
import { formatRoundedBytes, Scope } from "../../base/mod.ts";
import { type DedicatedConnection, type Instance, QUIET_SETTINGS, sqlStateOf } from "../../pg/instance/mod.ts";
import { CHUNK_BLOCKS, type HotSet, MAX_CHUNKS, MAX_PART_CHUNKS, MAX_PARTS } from "./hot_set.ts";
import { requireSpareConnection, WARMING_SETTINGS } from "./sessions.ts";

const MB = 1024 * 1024;
const LOGIN_TIMEOUT_MS = 3000;
const SCAN_TIMEOUT_MS = 300_000;
/** A page that was read only once, as by a sequential scan, has a usage count of 1. */
const MIN_USAGE_COUNT = 2;
/** pg_buffercache copies the header of every buffer. */
const HEADER_COPY_BYTES = 32;
const WORK_MEM_MB = 128;
/** The query's hash table and sorts need this much for each chunk, up to their shares of `work_mem`. */
const QUERY_MEMORY = { bytesPerChunk: 600, maxBytes: 6 * WORK_MEM_MB * MB };
/** What the query may write to temporary files, if the chunks are too many for `work_mem`. */
const TEMPORARY_BYTES_PER_BUFFER = 128;
/** The scan leaves at least as much memory free as it takes. */
const MEMORY_MARGIN = 2;
const UNDEFINED_FILE = "58P01";

const DECLARE_FUNCTION = `
create function pg_temp.buffers(
  out id int, out filenode pg_catalog.oid, out tablespace pg_catalog.oid, out database pg_catalog.oid,
  out fork smallint, out block bigint, out is_dirty boolean, out usage smallint, out pins int)
returns setof record language c as '$libdir/pg_buffercache', 'pg_buffercache_pages'`;

/**
 * Selects one row for each part. The function is called in a select list, because FROM would first store all its rows.
 * Chunks are ordered by their rounded usage count, and within that as on the disk.
 */
function hotSetQuery(databases: readonly number[]): string {
  return `
with chunks as (
  select (buffer).database, (buffer).tablespace, (buffer).filenode, (buffer).fork,
    (buffer).block / ${CHUNK_BLOCKS} as number,
    pg_catalog.bit_or(1::bigint << (${CHUNK_BLOCKS - 1} - (buffer).block % ${CHUNK_BLOCKS})::int) as mask,
    pg_catalog.count(*) as blocks, pg_catalog.sum((buffer).usage) as uses
  from (select pg_temp.buffers() as buffer) as buffers
  where (buffer).usage >= ${MIN_USAGE_COUNT} and (buffer).database = any ('{${databases}}')
  group by 1, 2, 3, 4, 5),
kept as (select *, (uses + blocks / 2) / blocks as tier from chunks order by uses desc limit ${MAX_CHUNKS}),
numbered as (
  select *, pg_catalog.row_number() over (partition by tier, database order by tablespace, filenode, fork, number) - 1
    as position
  from kept)
select (select pg_catalog.sum(blocks) from chunks)::int as blocks,
  pg_catalog.format('{"database":%s,"chunks":[%s]}', database, pg_catalog.string_agg(
    pg_catalog.format('[%s,%s,%s,%s,"%s"]', tablespace, filenode, fork, number, mask), ',' order by position)) as part
from numbered
group by tier, database, position / ${MAX_PART_CHUNKS}
order by tier desc, database, position / ${MAX_PART_CHUNKS}
limit ${MAX_PARTS}`;
}

export interface ScanOptions {
  /** The OIDs of the databases to warm. */
  readonly databases: readonly number[];
  readonly availableBytes: number;
  readonly signal: AbortSignal;
}

/** The most memory that the scan's backend uses. At worst, each buffer is in its own chunk. */
export function scanMemoryBytes(buffers: number): number {
  return buffers * HEADER_COPY_BYTES + Math.min(buffers * QUERY_MEMORY.bytesPerChunk, QUERY_MEMORY.maxBytes);
}

/** Lists the hot set of a primary. Throws if memory or connections are short. */
export async function scanHotSet(
  instance: Instance,
  { databases, availableBytes, signal }: ScanOptions,
): Promise<HotSet> {
  const { buffers } = await requireSpareConnection(instance);
  const neededBytes = MEMORY_MARGIN * scanMemoryBytes(buffers);
  if (availableBytes < neededBytes) {
    throw new Error(`Listing the hot pages needs ${formatRoundedBytes(neededBytes)} of available memory`);
  }

  const connection = await instance.open({
    timeoutMs: LOGIN_TIMEOUT_MS,
    settings: {
      ...QUIET_SETTINGS,
      ...WARMING_SETTINGS,
      statement_timeout: String(SCAN_TIMEOUT_MS),
      work_mem: `${WORK_MEM_MB}MB`,
      hash_mem_multiplier: "2",
      enable_hashagg: "on",
      temp_file_limit: String(Math.ceil(buffers * TEMPORARY_BYTES_PER_BUFFER / 1024)),
    },
  });
  // Closing the connection rolls the transaction back.
  await using scope = new Scope(signal);
  scope.onAbort(() => connection.end());
  signal.throwIfAborted();
  await connection.run("begin", [], LOGIN_TIMEOUT_MS);
  await connection.run(DECLARE_FUNCTION, [], LOGIN_TIMEOUT_MS).catch((cause) => {
    if (sqlStateOf(cause) !== UNDEFINED_FILE) throw cause;
    throw new Error("pg_buffercache is not installed: install PostgreSQL's contrib package", { cause });
  });
  await connection.run(`declare hot_set no scroll cursor for ${hotSetQuery(databases)}`, [], LOGIN_TIMEOUT_MS);
  return await fetchParts(connection, signal);
}

async function fetchParts(connection: DedicatedConnection, signal: AbortSignal): Promise<HotSet> {
  const parts: string[] = [];
  let blocks = 0;
  while (true) {
    // The client library would answer a statement on a closed connection by reconnecting.
    signal.throwIfAborted();
    const [row] = await connection.run<{ blocks: number; part: string }>("fetch hot_set", [], SCAN_TIMEOUT_MS);
    if (row === undefined) return { blocks, parts };
    blocks = row.blocks;
    parts.push(row.part);
  }
}
