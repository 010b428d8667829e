/**
 * Checks that no acknowledged commit is lost. A writer inserts numbered rows during a fault, and records which were
 * acknowledged. Afterwards the database must have each of those exactly once.
 *
 * @module
 */
import { pause, Scope, systemClock } from "../../base/mod.ts";
import type { LabSession } from "./session.ts";

/** A writer stops after this many inserts with an unknown outcome. */
const MAX_INDETERMINATE = 100_000;
const VERIFY_TIMEOUT_MS = 30_000;

/** How a writer connects and inserts. */
interface WriterOptions<Session> {
  /** Throws if no server accepts the connection. */
  connect(): Session | Promise<Session>;
  /** Throws unless the row is acknowledged. */
  insert(session: Session, number: number): Promise<void>;
  /** The pause after an acknowledged row. */
  readonly everyMs: number;
  /** The pause after a failure. */
  readonly retryMs: number;
}

/**
 * Inserts numbered rows one at a time, from its construction until `stop()`, and records which were acknowledged. A
 * failed insert is never repeated, because it may have committed. Callers must only read the public fields.
 */
export class LedgerWriter<Session extends Disposable = LabSession> {
  /** The number of the last insert that has ended. */
  last = 0;
  /** The rows with an unknown outcome: their insert failed or timed out. */
  readonly indeterminate: number[] = [];
  readonly #options: WriterOptions<Session>;
  readonly #scope = new Scope();
  #session: Session | null = null;

  constructor(options: WriterOptions<Session>) {
    this.#options = options;
    this.#scope.spawn((signal) => this.#run(signal));
  }

  get acknowledged(): number {
    return this.last - this.indeterminate.length;
  }

  async #run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted && this.indeterminate.length < MAX_INDETERMINATE) {
      let pauseMs = this.#options.everyMs;
      try {
        await this.#write();
      } catch {
        // Any error is expected during a fault, and a failed insert is recorded in `indeterminate`.
        this.disconnect();
        pauseMs = this.#options.retryMs;
      }
      if (pauseMs > 0) await pause(systemClock(), pauseMs, signal);
    }
    this.disconnect();
  }

  async #write(): Promise<void> {
    // Connect before taking a number: a failed connection leaves no row in doubt.
    this.#session ??= await this.#options.connect();
    const number = this.last + 1;
    try {
      await this.#options.insert(this.#session, number);
    } catch (error) {
      this.indeterminate.push(number);
      throw error;
    } finally {
      this.last = number;
    }
  }

  /** Closes the session, even during an insert. */
  disconnect(): void {
    this.#session?.[Symbol.dispose]();
    this.#session = null;
  }

  /** Stops after the insert in progress. */
  stop(): Promise<void> {
    return this.#scope.close();
  }
}

/** What a writer knows: each row from 1 to `last` is either acknowledged or indeterminate. */
export type WriterRecord = Pick<LedgerWriter, "last" | "indeterminate" | "acknowledged">;

/** How many acknowledged rows a server lacks, and how many rows it has twice. */
export interface RowCheck {
  readonly lost: number;
  readonly twice: number;
}

/** Compares a writer's record with a server's rows. `rows` is a table or a subquery with the column `number`. */
export async function verifyRows(
  session: Pick<LabSession, "run">,
  { last, indeterminate, acknowledged }: WriterRecord,
  rows: string,
): Promise<RowCheck> {
  // An indeterminate row may or may not exist, so `held` counts only the acknowledged ones.
  const [row] = await session.run(
    `select count(distinct number) filter (where number <> all ($2::bigint[])) as held,
            count(*) - count(distinct number) as twice
       from ${rows} where number <= $1`,
    VERIFY_TIMEOUT_MS,
    [String(last), `{${indeterminate.join(",")}}`],
  );
  return { lost: acknowledged - Number(row?.["held"]), twice: Number(row?.["twice"]) };
}
