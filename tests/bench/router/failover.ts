import { printText } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  checkLedger,
  type Ledger,
  type PgCluster,
  type PrimaryEpoch,
  SHORT_TIMEOUTS,
  startLedger,
} from "../../kits/postgres/mod.ts";
import { type FigureColumn, formatFigure, median, quantile, tableHead, tableRow } from "../measure/figures.ts";

/** Options for {@linkcode measureFailover}. */
export interface FailoverOptions {
  /** The number of rounds per fault. */
  readonly rounds: number;
  /** How many clients write. */
  readonly writers: number;
}

/** The downtime limit of a failover, plus an allowance for the routers. */
const BAR_MS = 600 + 200;
/** Each client's pause after a row, which leaves CPU time for the failover. */
const REST_MS = 200;
/** A long timeout, so that clients stay in the router's waiting room. */
const CONNECT_MS = 10_000;
const TIMEOUT_MS = 60_000;
const COLUMNS: readonly FigureColumn[] = [
  { title: "what happens", width: 22, isText: true },
  { title: "rounds", width: 6 },
  { title: "first", width: 8 },
  { title: "half", width: 8 },
  { title: "last", width: 8 },
  { title: "largest last", width: 12 },
  { title: "", width: 8, isText: true },
];

interface Happening {
  readonly name: string;
  /** Whether the fault starts a new epoch. */
  readonly changesEpoch: boolean;
  /** Injects the fault and resolves with its start time. */
  strike(before: PrimaryEpoch): Promise<number>;
  heal(before: PrimaryEpoch): void;
}

const HAPPENINGS: readonly Happening[] = [
  {
    // The baseline: the cost of reconnecting all clients without a failover.
    name: "all sessions end",
    changesEpoch: false,
    strike: async ({ primary }) => {
      const beganMs = performance.now();
      await primary.queryLocally(
        "select pg_terminate_backend(pid) from pg_stat_activity " +
          "where backend_type = 'client backend' and query like 'insert%'",
      );
      return beganMs;
    },
    heal: () => {},
  },
  {
    name: "the postmaster dies",
    changesEpoch: true,
    strike: ({ primary }) => Promise.resolve(primary.killPostmaster()),
    heal: () => {},
  },
  {
    name: "the node dies",
    changesEpoch: true,
    strike: ({ primary }) => primary.kill(),
    heal: ({ primary }) => primary.restart(),
  },
];

/**
 * Measures how soon clients write again after their sessions are terminated or the primary dies. Each client has its
 * own session, and the clients are spread over all routers.
 *
 * @param cluster A cluster of three.
 * @param options The numbers of rounds and clients.
 */
export async function measureFailover(cluster: PgCluster, options: FailoverOptions): Promise<void> {
  const { rounds, writers } = options;
  printText(tableHead(COLUMNS));
  await using ledger = startLedger({
    ...SHORT_TIMEOUTS,
    hosts: cluster.routers(),
    writers,
    everyMs: REST_MS,
    spread: true,
    connectMs: CONNECT_MS,
  });
  for (const happening of HAPPENINGS) {
    const all: number[][] = [];
    for (let round = 0; round < rounds; round++) {
      all.push(await measureOnce(cluster, ledger, happening, writers));
    }
    const lastMs = all.map((took) => Math.max(...took));
    const verdict = median(lastMs) <= BAR_MS ? "reached" : "missed";
    printText(tableRow(COLUMNS, [
      happening.name,
      `${rounds}`,
      formatFigure(median(all.map((took) => Math.min(...took)))),
      formatFigure(median(all.map((took) => quantile(took, 0.5)))),
      formatFigure(median(lastMs)),
      formatFigure(Math.max(...lastMs)),
      happening.changesEpoch ? verdict : "",
    ]));
  }
  await ledger.stop();
  const { lost, twice } = await checkLedger(cluster, ledger);
  printText(
    `\nMilliseconds until the first, half and the last of ${writers} clients had a row acknowledged that it sent after\n` +
      `the fault; medians of the rounds. The bar is ${BAR_MS} ms for the last. ${lost.length} rows lost, ${twice.length} twice.\n`,
  );
}

/** When each client wrote again, in milliseconds since the fault. */
async function measureOnce(
  cluster: PgCluster,
  ledger: Ledger,
  { strike, heal }: Happening,
  writers: number,
): Promise<number[]> {
  const before = await cluster.settled();
  await untilAllWrite(ledger, writers, performance.now());
  const beganMs = await strike(before);
  const again = await untilAllWrite(ledger, writers, beganMs);
  heal(before);
  return again.map((endMs) => endMs - beganMs);
}

/**
 * Waits until every client has an acknowledged row sent after `sinceMs`. Returns the time of each client's first such
 * acknowledgement.
 */
async function untilAllWrite(ledger: Ledger, writers: number, sinceMs: number): Promise<number[]> {
  return await until(() => {
    const first = new Map<number, number>();
    const rows = ledger.rows();
    for (let at = rows.length - 1; at >= 0; at--) {
      const row = rows[at];
      if (!row || row.endMs < sinceMs) break;
      if (row.outcome !== "acknowledged" || row.sentMs < sinceMs) continue;
      first.set(row.writer, row.endMs);
    }
    return first.size === writers ? [...first.values()] : null;
  }, { what: `${writers} clients write`, timeoutMs: TIMEOUT_MS });
}
