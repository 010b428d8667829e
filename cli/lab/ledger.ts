/**
 * Checks that no acknowledged commit is lost. A writer inserts numbered rows during a fault, and records which were
 * acknowledged. Afterwards the database must have each of those exactly once.
 *
 * @module
 */
import { pause, Scope, systemClock } from "../../base/mod.ts";
import type { LabSession } from "./session.ts";

/** A writer stops after this many inserts with an unknown outcome. */
const MAX_DOUBTFUL = 100_000;
const VERIFY_TIMEOUT_MS = 30_000;

/** How a writer connects and inserts. */
interface WriterPlan<Session> {
  /** Throws if no server accepts the connection. */
  connect(): Session | Promise<Session>;
  /** Throws unless the row is acknowledged. */
  insert(session: Session, number: number): Promise<void>;
  /** The pauses after an acknowledged row, and after anything else. */
  readonly everyMs: number;
  readonly retryMs: number;
}

/** Inserts numbered rows one at a time, each number once, and records which were acknowledged. */
export class LedgerWriter<Session extends Disposable = LabSession> {
  /** The number of the last insert that has ended. */
  last = 0;
  /** The rows with an unknown outcome: their insert failed or timed out. */
  readonly doubtful: number[] = [];
  readonly #plan: WriterPlan<Session>;
  readonly #scope = new Scope();
  #session: Session | null = null;

  constructor(plan: WriterPlan<Session>) {
    this.#plan = plan;
    this.#scope.spawn((signal) => this.#run(signal));
  }

  get acknowledged(): number {
    return this.last - this.doubtful.length;
  }

  async #run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted && this.doubtful.length < MAX_DOUBTFUL) {
      let pauseMs = this.#plan.everyMs;
      try {
        await this.#write();
      } catch {
        // Any error is expected during a fault, and a failed insert is recorded in `doubtful`.
        this.disconnect();
        pauseMs = this.#plan.retryMs;
      }
      if (pauseMs > 0) await pause(systemClock(), pauseMs, signal);
    }
    this.disconnect();
  }

  async #write(): Promise<void> {
    this.#session ??= await this.#plan.connect();
    try {
      await this.#plan.insert(this.#session, this.last + 1);
    } catch (error) {
      this.doubtful.push(this.last + 1);
      throw error;
    } finally {
      this.last++;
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

export type WriterRecord = Pick<LedgerWriter, "last" | "doubtful" | "acknowledged">;

/** How many acknowledged rows a server lacks, and how many rows it has twice. */
export interface RowCheck {
  readonly lost: number;
  readonly twice: number;
}

/** Compares a writer's record with a server's rows. `rows` is a table or a subquery with the column `number`. */
export async function verifyRows(
  session: Pick<LabSession, "run">,
  { last, doubtful, acknowledged }: WriterRecord,
  rows: string,
): Promise<RowCheck> {
  const [row] = await session.run(
    `select count(distinct number) filter (where number <> all ($2::bigint[])) as held,
            count(*) - count(distinct number) as twice
       from ${rows} where number <= $1`,
    VERIFY_TIMEOUT_MS,
    [String(last), `{${doubtful}}`],
  );
  return { lost: acknowledged - Number(row?.["held"]), twice: Number(row?.["twice"]) };
}
