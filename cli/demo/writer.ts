import postgres from "postgres";
import { pause, systemClock, withTimeout } from "../../base/mod.ts";

/** The table that the writer fills. */
export const DEMO_TABLE = "demo_rows";

const CONNECT_TIMEOUT_MS = 250;
const STATEMENT_TIMEOUT_MS = 500;
const BETWEEN_ROWS_MS = 10;
const BETWEEN_TRIES_MS = 25;
/** The writer stops after this many inserts with an unknown outcome. A user cannot cause that many. */
const MAX_DOUBTFUL = 10_000;
const VERIFY_TIMEOUT_MS = 30_000;
/** A commit that came with this warning may be lost in a failover. */
const SYNC_WAIT_CANCELLED = /canceling (the )?wait for synchronous replication/;
/** The driver's timeout is in seconds. The caller's own deadline is the effective limit. */
const CONNECT_TIMEOUT_S = 5;

/** The writer's record of its inserts. */
export interface DemoLedger {
  /** How many rows the database has acknowledged. */
  readonly acknowledged: number;
  /** The number of the last finished insert. Each number is tried once. */
  readonly last: number;
  /** The numbers with an unknown outcome: the insert failed or timed out. */
  readonly doubtful: readonly number[];
  /** How long ago the last acknowledgement came. */
  readonly silentMs: number;
}

/** A client that inserts rows one at a time and records the outcomes. */
export interface DemoWriter {
  ledger(): DemoLedger;
  /** Starts a new measurement. */
  mark(): void;
  /** The longest time without an acknowledged row since the mark, including the current gap. */
  gapMs(): number;
  /** How many rows were acknowledged since the mark. */
  sinceMark(): number;
  /** Stops the writer after the insert in progress. */
  stop(): Promise<void>;
}

interface WriterState {
  readonly targets: readonly DemoTarget[];
  readonly doubtful: number[];
  readonly stopping: AbortController;
  acknowledged: number;
  last: number;
  tried: number;
  lastAckMs: number;
  longestMs: number;
  sinceMark: number;
}

function acknowledge(state: WriterState): void {
  const nowMs = performance.now();
  state.acknowledged += 1;
  state.sinceMark += 1;
  state.longestMs = Math.max(state.longestMs, nowMs - state.lastAckMs);
  state.lastAckMs = nowMs;
}

async function insert(
  state: WriterState,
  connection: DemoConnection,
): Promise<boolean> {
  const number = ++state.tried;
  try {
    await connection.run(
      `insert into ${DEMO_TABLE} (number) values ($1)`,
      [String(number)],
      STATEMENT_TIMEOUT_MS,
    );
    acknowledge(state);
    return true;
  } catch {
    state.doubtful.push(number);
    connection.close();
    return false;
  } finally {
    state.last = number;
  }
}

async function write(state: WriterState): Promise<void> {
  let connection: DemoConnection | null = null;
  const { stopping: { signal }, doubtful } = state;
  while (!signal.aborted && doubtful.length < MAX_DOUBTFUL) {
    connection ??= await connectToDemoPrimary(
      state.targets,
      CONNECT_TIMEOUT_MS,
    );
    if (connection === null) {
      await pause(systemClock(), BETWEEN_TRIES_MS);
      continue;
    }
    if (await insert(state, connection)) {
      await pause(systemClock(), BETWEEN_ROWS_MS);
    } else connection = null;
  }
  connection?.close();
}

/**
 * Starts to write.
 *
 * @param targets All servers. The writer finds the primary among them.
 * @returns The writer.
 */
export function startDemoWriter(targets: readonly DemoTarget[]): DemoWriter {
  const state: WriterState = {
    targets,
    doubtful: [],
    stopping: new AbortController(),
    acknowledged: 0,
    last: 0,
    tried: 0,
    lastAckMs: performance.now(),
    longestMs: 0,
    sinceMark: 0,
  };
  const running = write(state);
  return {
    ledger: () => ({
      acknowledged: state.acknowledged,
      last: state.last,
      doubtful: state.doubtful,
      silentMs: performance.now() - state.lastAckMs,
    }),
    mark: () => {
      state.longestMs = 0;
      state.sinceMark = 0;
    },
    gapMs: () => Math.max(state.longestMs, performance.now() - state.lastAckMs),
    sinceMark: () => state.sinceMark,
    stop: async () => {
      state.stopping.abort();
      await running;
    },
  };
}

/** The result of verifying the table. */
export interface DemoRowCheck {
  /** The number of acknowledged rows that are missing. */
  readonly lost: number;
  /** The number of duplicate rows. */
  readonly twice: number;
}

/**
 * Compares a server's table with the writer's record.
 *
 * @param connection A session with the server.
 * @param ledger The writer's record, taken before this call.
 * @returns The counts of lost and duplicate rows.
 */
export async function verifyDemoRows(
  connection: DemoConnection,
  { acknowledged, last, doubtful }: DemoLedger,
): Promise<DemoRowCheck> {
  const [row] = await connection.run(
    `select count(distinct number) filter (where number <> all ($2::bigint[])) as held,
       count(*) - count(distinct number) as twice
     from ${DEMO_TABLE} where number <= $1`,
    [String(last), `{${doubtful.join(",")}}`],
    VERIFY_TIMEOUT_MS,
  );
  return {
    lost: acknowledged - Number(row?.["held"]),
    twice: Number(row?.["twice"]),
  };
}

/** A server's address and credentials. */
export type DemoTarget =
  | {
    /** @default {"127.0.0.1"} */
    readonly host?: string;
    readonly port: number;
    readonly user: string;
    readonly password: string;
  }
  | { readonly socket: string; readonly user: string };

/** The rows of a query result. */
export type DemoRows = readonly Readonly<Record<string, unknown>>[];

/** A PostgreSQL session. */
export interface DemoConnection {
  /**
   * Runs one statement.
   *
   * @throws {Error} When the statement fails or times out, or the wait for synchronous replication was cancelled. The
   * caller should then close the session.
   */
  run(
    text: string,
    params: readonly string[],
    timeoutMs: number,
  ): Promise<DemoRows>;
  /** Closes the session, even during a statement. */
  close(): void;
}

async function within<T>(promise: Promise<T>, timeoutMs: number): Promise<T> {
  const result = await withTimeout(promise, {
    clock: systemClock(),
    timeoutMs,
  });
  if (result === null) throw new Error(`No answer within ${timeoutMs} ms`);
  return result.value;
}

/**
 * Creates a session, which connects on its first statement.
 *
 * @param target The address and credentials.
 * @returns The session.
 */
export function openDemoConnection(target: DemoTarget): DemoConnection {
  let warning: string | null = null;
  const sql = postgres({
    ..."socket" in target ? { path: target.socket } : {
      host: target.host ?? "127.0.0.1",
      port: target.port,
      pass: target.password,
    },
    user: target.user,
    database: "postgres",
    max: 1,
    prepare: false,
    fetch_types: false,
    idle_timeout: 0,
    max_lifetime: null,
    connect_timeout: CONNECT_TIMEOUT_S,
    backoff: () => 0,
    onnotice: ({ message = "" }) => {
      if (SYNC_WAIT_CANCELLED.test(message)) warning = message;
    },
    connection: { application_name: "pgraft demo" },
  });
  return {
    run: async (text, params, timeoutMs) => {
      warning = null;
      const answer = sql.unsafe(text, [...params]).then((rows) => [...rows]);
      const rows = await within(answer, timeoutMs);
      if (warning !== null) throw new Error(warning);
      return rows;
    },
    // Without a timeout, `end()` may never return.
    close: () => {
      sql.end({ timeout: 0 }).catch(() => {});
    },
  };
}

/**
 * Connects to the server that is not in recovery. A frozen server never responds, so all are tried in parallel.
 *
 * @param targets The servers.
 * @param timeoutMs The timeout for each server.
 * @returns A session with the primary, or null if there is none.
 */
export async function connectToDemoPrimary(
  targets: readonly DemoTarget[],
  timeoutMs: number,
): Promise<DemoConnection | null> {
  const asked = targets.map(async (target): Promise<DemoConnection> => {
    const connection = openDemoConnection(target);
    try {
      const [row] = await connection.run(
        "select pg_is_in_recovery() as standby",
        [],
        timeoutMs,
      );
      if (row?.["standby"] === false) return connection;
      throw new Error("It is a standby");
    } catch (error) {
      connection.close();
      throw error;
    }
  });
  const first = await Promise.any(asked).catch(() => null);
  for (const each of asked) {
    each.then((one) => {
      if (one !== first) one.close();
    }, () => {});
  }
  return first;
}
