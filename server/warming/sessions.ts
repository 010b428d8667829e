/**
 * What the sessions of the scan and of the loader have in common.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import { type Instance, NO_STATEMENT_LOGGING, type Settings } from "../../pg/instance/mod.ts";

/** Warming connects only if clients have more free slots than this, so that it takes neither their last nor a reserved one. */
const SPARE_CONNECTIONS = 2;

/** A lock is not worth waiting for. Such errors are expected, and are kept out of the server log. */
export const WARMING_SETTINGS: Settings = { ...NO_STATEMENT_LOGGING, lock_timeout: "50", log_min_messages: "fatal" };

const CAPACITY = `
select pg_catalog.current_setting('block_size')::int as "blockBytes",
  (pg_catalog.pg_size_bytes(pg_catalog.current_setting('shared_buffers'))
    / pg_catalog.current_setting('block_size')::int)::int as buffers,
  (pg_catalog.current_setting('max_connections')::int
    - pg_catalog.current_setting('superuser_reserved_connections')::int
    - coalesce(pg_catalog.current_setting('reserved_connections', true)::int, 0)
    - pg_catalog.count(*))::int as "freeConnections"
from pg_catalog.pg_stat_get_activity(null)
where backend_type = 'client backend'`;

export interface BufferPool {
  readonly blockBytes: number;
  /** `shared_buffers`, in blocks. */
  readonly buffers: number;
}

/**
 * Reads the size of the buffer pool. Call it before each login, and now and then during a long session: it throws if the
 * server has no connection to spare.
 */
export async function requireSpareConnection(instance: Instance, { isConnected = false } = {}): Promise<BufferPool> {
  const [row] = await instance.query<BufferPool & { freeConnections: number }>(CAPACITY, [], {
    connection: "auxiliary",
  });
  const { freeConnections, ...pool } = present(row, "one row");
  if (freeConnections + Number(isConnected) > SPARE_CONNECTIONS) return pool;
  throw new Error("PostgreSQL has almost reached max_connections");
}
