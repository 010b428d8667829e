import postgres from "postgres";
import { pause, Scope, systemClock, withTimeout } from "../../base/mod.ts";

/** The ledger of acknowledged rows, which the demo, the stand and the tests keep. */

/** A writer stops after this many inserts with an unknown outcome. */
const MAX_DOUBTFUL = 100_000;
const VERIFY_TIMEOUT_MS = 30_000;
/** The driver's timeout is in seconds. The caller's own deadline is the effective limit. */
const CONNECT_TIMEOUT_S = 5;

/** A commit that came with this warning may be lost in a failover. */
export const SYNC_WAIT_CANCELLED = /canceling (the )?wait for synchronous replication/;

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
      const pauseMs = await this.#write().then(() => this.#plan.everyMs, () => {
        this.disconnect();
        return this.#plan.retryMs;
      });
      if (pauseMs > 0) await pause(systemClock(), pauseMs, signal);
    }
    this.disconnect();
  }

  async #write(): Promise<void> {
    const session = this.#session ??= await this.#plan.connect();
    try {
      await this.#plan.insert(session, this.last + 1);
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

export type Rows = readonly Readonly<Record<string, unknown>>[];

/** A session with PostgreSQL, which connects on its first statement. */
export class LabSession implements Disposable {
  readonly #sql: postgres.Sql;
  #warning: string | null = null;

  /** @param login The address and, unless it is the superuser, the user and the password. */
  constructor(login: Pick<postgres.Options<never>, "host" | "port" | "path" | "user" | "pass">) {
    this.#sql = postgres({
      user: "postgres",
      ...login,
      database: "postgres",
      max: 1,
      prepare: false,
      fetch_types: false,
      idle_timeout: 0,
      max_lifetime: null,
      connect_timeout: CONNECT_TIMEOUT_S,
      backoff: () => 0,
      onnotice: ({ message = "" }) => {
        if (SYNC_WAIT_CANCELLED.test(message)) this.#warning = message;
      },
      connection: { application_name: "pgraft demo" },
    });
  }

  /** Throws if the statement fails or times out, or its wait for the standbys was cancelled. Close the session then. */
  async run(text: string, timeoutMs: number, params: string[] = []): Promise<Rows> {
    this.#warning = null;
    const answer = this.#sql.unsafe(text, params).then((rows) => [...rows]);
    const result = await withTimeout(answer, { clock: systemClock(), timeoutMs });
    if (result === null) throw new Error(`No answer within ${timeoutMs} ms`);
    if (this.#warning !== null) throw new Error(this.#warning);
    return result.value;
  }

  async isStandby(timeoutMs: number): Promise<boolean> {
    const [row] = await this.run("select pg_is_in_recovery() as standby", timeoutMs);
    return row?.["standby"] !== false;
  }

  /** Also ends a statement in progress. Without a timeout, `end()` may never return. */
  [Symbol.dispose](): void {
    // deno-lint-ignore house/owned-work -- It closes the socket at once, and the session is of no more use.
    this.#sql.end({ timeout: 0 }).catch(() => {});
  }
}
