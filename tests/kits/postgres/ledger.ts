import { LedgerWriter } from "../../../cli/lab/ledger.ts";
import { SYNC_WAIT_CANCELLED } from "../../../cli/lab/session.ts";
import { until } from "../nodes/mod.ts";
import { connectPostgres, type WireAddress, type WireConnection, WireError } from "./wire.ts";

/**
 * The outcome of an insert as the client saw it: `acknowledged`, `failed` (not committed), or `unknown` (no response,
 * or a warning that the wait for synchronous replication was canceled).
 */
export type InsertOutcome = "acknowledged" | "failed" | "unknown";

/** One row that a client tried to insert, once. */
export interface LedgerRow {
  /** The client's id. */
  readonly writer: number;
  /** The client's sequence number for the row. Never reused. */
  readonly number: number;
  /** When the statement was sent. */
  readonly sentMs: number;
  /** When its outcome was known. */
  readonly endMs: number;
  readonly outcome: InsertOutcome;
  /** The error message, or empty on success. */
  readonly why: string;
}

/** Clients that insert rows continuously and record each outcome. */
export interface Ledger extends AsyncDisposable {
  /** All rows so far, by the time of their outcome. */
  rows(): readonly LedgerRow[];
  /** Waits until `count` rows sent after this call are acknowledged. */
  untilAcknowledged(count: number, timeoutMs?: number): Promise<void>;
  /** Stops the clients and waits for inserts in flight. */
  stop(): Promise<void>;
}

/** Options for {@linkcode startLedger}. */
export interface LedgerOptions {
  /** The servers, in the order in which clients try them. */
  readonly hosts: readonly WireAddress[];
  /**
   * How many clients write.
   *
   * @default {2}
   */
  readonly writers?: number;
  /**
   * How long a client waits after each row.
   *
   * @default {2}
   */
  readonly everyMs?: number;
  /**
   * Whether to assign each client's first host round-robin. Otherwise all start with the first host.
   *
   * @default {false}
   */
  readonly spread?: boolean;
  /**
   * The connect timeout.
   *
   * @default {3000}
   */
  readonly connectMs?: number;
  /**
   * The statement timeout.
   *
   * @default {6000}
   */
  readonly statementMs?: number;
}

/** The table that ledgers write to. It has no unique key, so that duplicate inserts are visible. */
export const LEDGER_TABLE = "ledger";

/** Timeouts for a benchmark's client, whose waiting would count as downtime. */
export const SHORT_TIMEOUTS = { connectMs: 300, statementMs: 1000 } as const;

/** A busy machine must not fail a write. */
const CONNECT_MS = 3000;
const STATEMENT_MS = 6000;
const BETWEEN_TRIES_MS = 20;
const WAIT_MS = 60_000;

/**
 * Starts writers that behave like libpq with several hosts: each tries the hosts in order until one accepts writes.
 *
 * @param options The hosts.
 * @returns The ledger. The caller must dispose of it.
 */
export function startLedger(options: LedgerOptions): Ledger {
  const { hosts, writers = 2, everyMs = 2, spread = false } = options;
  const { connectMs = CONNECT_MS, statementMs = STATEMENT_MS } = options;
  const rows: LedgerRow[] = [];
  // A writer retries after any error. One that does not come from the server is a bug in this kit.
  const bugs: unknown[] = [];
  const noteBug = (error: unknown): never => {
    bugs.push(error);
    throw error;
  };
  const running = Array.from({ length: writers }, (_, at) => {
    const first = spread ? at % hosts.length : 0;
    return new LedgerWriter({
      everyMs,
      retryMs: BETWEEN_TRIES_MS,
      connect: async () => {
        // The list may grow while the writer runs.
        const turned = [...hosts.slice(first), ...hosts.slice(0, first)];
        const connection = await connectToWritable(turned, connectMs).catch(noteBug);
        if (connection === null) throw new Error("No server takes writes");
        return connection;
      },
      insert: async (connection, number) => {
        const row = await insert(connection, at + 1, number, statementMs).catch(noteBug);
        rows.push(row);
        if (row.outcome !== "acknowledged") throw new Error(row.why);
      },
    });
  });
  const stop = async (): Promise<void> => {
    await Promise.all(running.map((writer) => writer.stop()));
    if (bugs.length > 0) throw bugs[0];
  };
  return {
    rows: () => rows,
    untilAcknowledged: async (count, timeoutMs = WAIT_MS) => {
      const sinceMs = performance.now();
      const first = rows.length;
      const look = (): true | null =>
        rows.slice(first).filter(({ outcome, sentMs }) => outcome === "acknowledged" && sentMs > sinceMs).length >=
          count || null;
      await until(look, { what: `${count} rows are acknowledged`, timeoutMs });
    },
    stop,
    [Symbol.asyncDispose]: stop,
  };
}

async function insert(
  connection: WireConnection,
  writer: number,
  number: number,
  statementMs: number,
): Promise<LedgerRow> {
  const sentMs = performance.now();
  const sql = `insert into ${LEDGER_TABLE} values (${writer}, ${number})`;
  const ended = (outcome: InsertOutcome, why: string): LedgerRow => ({
    writer,
    number,
    sentMs,
    endMs: performance.now(),
    outcome,
    why,
  });
  try {
    const { warnings } = await connection.query(sql, statementMs);
    const cancelled = warnings.find((warning) => SYNC_WAIT_CANCELLED.test(warning));
    return cancelled === undefined ? ended("acknowledged", "") : ended("unknown", cancelled);
  } catch (error) {
    if (!(error instanceof WireError)) throw error;
    const outcome = error.failure === "refused" ? "failed" : "unknown";
    return ended(outcome, `${error.code} ${error.message}`.trim());
  }
}

/** Tries each host once. Returns a connection to the first that accepts writes, or null. */
export async function connectToWritable(
  hosts: readonly WireAddress[],
  timeoutMs = CONNECT_MS,
): Promise<WireConnection | null> {
  for (const address of hosts) {
    let connection: WireConnection | null = null;
    try {
      connection = await connectPostgres({ address, timeoutMs });
      if (await takesWrites(connection)) return connection;
    } catch (error) {
      if (!(error instanceof WireError)) throw error;
    }
    connection?.[Symbol.dispose]();
  }
  return null;
}

/** Like libpq, falls back to a query: servers before version 14 do not report `in_hot_standby`. */
async function takesWrites(connection: WireConnection): Promise<boolean> {
  const isStandby = connection.parameters.get("in_hot_standby");
  if (isStandby !== undefined) return isStandby === "off";
  const sql = "select pg_is_in_recovery()";
  const { rows } = await connection.query(sql, STATEMENT_MS);
  return rows[0]?.[0] === "f";
}
