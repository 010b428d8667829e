/**
 * The demo's client. It inserts rows continuously, and the longest pause between two of them is a fault's downtime.
 *
 * @module
 */
import { nullIf } from "../../base/mod.ts";
import { LedgerWriter, type RowCheck, verifyRows, type WriterRecord } from "../lab/ledger.ts";
import type { LabNode } from "../lab/node.ts";
import { LabSession } from "../lab/session.ts";
import { DEMO_ROLE, type DemoCluster, WAIT_TIMEOUT_MS } from "./cluster.ts";

/** The table that the client writes to. */
export const DEMO_TABLE = "demo_rows";

/** The writer has short timeouts, because its waiting would count as downtime. */
const WRITER = { connectMs: 250, statementMs: 500, everyMs: 10, retryMs: 25 };

/** Writes from its construction until `writer.stop()`. Its role and table must exist. */
export class DemoClient {
  readonly writer: LedgerWriter;
  #lastRowMs = performance.now();
  /** What was observed since the last call of `startMeasurement()`. */
  #measurement = { rows: 0, longestPauseMs: 0 };

  constructor(private readonly cluster: DemoCluster, readonly password: string) {
    this.writer = new LedgerWriter({
      ...WRITER,
      connect: () => this.connectToPrimary(WRITER.connectMs),
      insert: (session, number) => this.#insert(session, number),
    });
  }

  async #insert(session: LabSession, number: number): Promise<void> {
    await session.run(`insert into ${DEMO_TABLE} (number) values ($1)`, WRITER.statementMs, [String(number)]);
    // The order matters: `downtimeMs` includes the pause before this row only until `#lastRowMs` is updated.
    this.#measurement = { rows: this.measuredRows + 1, longestPauseMs: this.downtimeMs };
    this.#lastRowMs = performance.now();
  }

  /** Resets `measuredRows` and `downtimeMs`. */
  startMeasurement(): void {
    this.#measurement = { rows: 0, longestPauseMs: 0 };
  }

  /** The number of rows acknowledged in the current measurement. */
  get measuredRows(): number {
    return this.#measurement.rows;
  }

  /** The longest time without an acknowledged row in the current measurement, including an ongoing outage. */
  get downtimeMs(): number {
    return Math.max(this.#measurement.longestPauseMs, this.sinceLastRowMs);
  }

  /** How long ago the last row was acknowledged. */
  get sinceLastRowMs(): number {
    return performance.now() - this.#lastRowMs;
  }

  /** Waits until this many rows were acknowledged in the current measurement. */
  async waitForRows(count: number): Promise<void> {
    const isReached = await this.cluster.poll(() => this.measuredRows >= count ? true : null);
    if (isReached) return;
    throw new Error(`Only ${this.measuredRows} of ${count} rows were acknowledged within ${WAIT_TIMEOUT_MS} ms`);
  }

  /** Creates a session with a node's PostgreSQL, or through its router. The caller must dispose of it. */
  connect({ host, ports }: LabNode, port: "postgres" | "readWrite" = "postgres"): LabSession {
    return new LabSession({ host, port: ports[port], user: DEMO_ROLE, pass: this.password });
  }

  /** Connects to the primary. All servers are tried in parallel, because a frozen one never responds. */
  async connectToPrimary(timeoutMs: number): Promise<LabSession> {
    const sessions = this.cluster.nodes.map((node) => this.connect(node));
    const primary = await Promise.any(sessions.map(async (session) => {
      if (await session.isStandby(timeoutMs)) throw new Error("The server is a standby");
      return session;
    })).catch(nullIf(AggregateError));

    for (const session of sessions) {
      if (session !== primary) session[Symbol.dispose]();
    }
    if (primary) return primary;
    throw new Error("No server is accepting writes");
  }

  /** Compares a server's rows with the writer's record. */
  verify(session: LabSession, record: WriterRecord = this.writer): Promise<RowCheck> {
    return verifyRows(session, record, DEMO_TABLE);
  }
}
