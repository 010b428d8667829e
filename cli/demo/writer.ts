import { pause, systemClock } from "../../base/mod.ts";
import {
  connectToDemoPrimary,
  type DemoConnection,
  type DemoTarget,
} from "./connection.ts";

/** The table that the writer fills. */
export const DEMO_TABLE = "demo_rows";

const CONNECT_TIMEOUT_MS = 250;
const STATEMENT_TIMEOUT_MS = 500;
const BETWEEN_ROWS_MS = 10;
const BETWEEN_TRIES_MS = 25;
/** The writer stops after this many inserts with an unknown outcome. A user cannot cause that many. */
const MAX_DOUBTFUL = 10_000;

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

const VERIFY_TIMEOUT_MS = 30_000;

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
