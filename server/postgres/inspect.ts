/**
 * Short-lived connections to the local PostgreSQL, for diagnostic queries. PostgreSQL converts each row to JSON, so
 * results can be sent to other nodes as they are.
 *
 * @module
 */
import { type Clock, Mutex } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { Problem } from "../platform/http/problem.ts";

const QUERY_TIMEOUT_MS = 3000;
/** How many callers may queue for the connection. Further ones are rejected as busy. */
const MAX_WAITING = 16;
/**
 * A caller that has waited longer is rejected. Its client may have given up, and a query that cancels a backend must
 * not run long after it was requested.
 */
const MAX_QUEUE_WAIT_MS = 3000;

/** Runs a query without retries. `text` must be valid as a subquery. The rows are not checked against `T`. */
export type InspectQuery = <T>(text: string, params?: readonly unknown[]) => Promise<T[]>;

/**
 * Lends a new connection to one caller at a time. So operators never delay the agent's queries, and take at most one of
 * PostgreSQL's connections. `instance` throws if the local PostgreSQL can't be queried.
 */
export function createInspectConnection(
  instance: () => Pick<Instance, "open">,
  clock: Clock,
): <T>(use: (query: InspectQuery) => Promise<T>) => Promise<T> {
  const mutex = new Mutex();
  let waiting = 0;
  return async (use) => {
    if (waiting >= MAX_WAITING) throw busy();
    waiting += 1;
    const queuedAtMs = clock.nowMs();
    return await mutex.run(() => {
      waiting -= 1;
      if (clock.nowMs() - queuedAtMs > MAX_QUEUE_WAIT_MS) throw busy();
      return withInspectQuery(instance(), { timeoutMs: QUERY_TIMEOUT_MS }, use);
    });
  };
}

function busy(): Problem {
  return new Problem("busy", "PostgreSQL is still processing earlier requests");
}

/** Runs `use` on a new connection, and closes it afterwards. The timeout applies to the login and to each query. */
export async function withInspectQuery<T>(
  instance: Pick<Instance, "open">,
  options: { readonly timeoutMs: number; readonly database?: string },
  use: (query: InspectQuery) => Promise<T>,
): Promise<T> {
  const connection = await instance.open(options);
  try {
    return await use(jsonQueryOf((text, params) => connection.run(text, params, options.timeoutMs)));
  } finally {
    await connection.end();
  }
}

/** Wraps a function that runs a statement as an {@linkcode InspectQuery}. */
export function jsonQueryOf(
  run: (text: string, params: readonly unknown[]) => Promise<{ readonly json: string }[]>,
): InspectQuery {
  return async (text, params = []) => {
    const rows = await run(`select pg_catalog.row_to_json(r)::pg_catalog.text as json from (${text}) as r`, params);
    return rows.map(({ json }) => JSON.parse(json));
  };
}
