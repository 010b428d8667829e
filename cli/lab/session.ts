/**
 * A PostgreSQL session for fault experiments. Every statement has a deadline, and a commit that no standby has
 * confirmed counts as failed.
 *
 * @module
 */
import postgres from "postgres";
import { systemClock, withTimeout } from "../../base/mod.ts";

/** The driver's timeout is in seconds. The caller's own deadline is the effective limit. */
const CONNECT_TIMEOUT_S = 5;

/** PostgreSQL's warning for a commit that may be lost in a failover. It has no SQLSTATE of its own. */
export const SYNC_WAIT_CANCELLED = /canceling (the )?wait for synchronous replication/;

export type Rows = readonly Readonly<Record<string, unknown>>[];

/** A session with PostgreSQL, which connects on its first statement. */
export class LabSession implements Disposable {
  readonly #sql: postgres.Sql;
  /** Set if the current statement has received {@linkcode SYNC_WAIT_CANCELLED}. */
  #syncWaitWarning: string | null = null;

  /** @param login The address and, unless it is the superuser, the user and the password. */
  constructor(login: Pick<postgres.Options<never>, "host" | "port" | "path" | "user" | "pass">) {
    this.#sql = postgres({
      user: "postgres",
      ...login,
      database: "postgres",
      ssl: false,
      max: 1,
      prepare: false,
      fetch_types: false,
      idle_timeout: 0,
      max_lifetime: null,
      connect_timeout: CONNECT_TIMEOUT_S,
      backoff: () => 0,
      onnotice: ({ message = "" }) => {
        if (SYNC_WAIT_CANCELLED.test(message)) this.#syncWaitWarning = message;
      },
      connection: { application_name: "pgraft demo" },
    });
  }

  /**
   * Runs a statement. Calls must not overlap, because a warning is attributed to the current one.
   *
   * Throws if the statement fails or times out, or if its wait for the standbys was cancelled. The caller must then
   * dispose of the session, because the statement may still be running.
   */
  async run(text: string, timeoutMs: number, params: string[] = []): Promise<Rows> {
    this.#syncWaitWarning = null;
    const query = this.#sql.unsafe(text, params).then((rows) => [...rows]);
    const result = await withTimeout(query, { clock: systemClock(), timeoutMs });
    if (result === null) throw new Error(`Query timed out after ${timeoutMs} ms`);
    if (this.#syncWaitWarning !== null) throw new Error(this.#syncWaitWarning);
    return result.value;
  }

  /** Whether the server is in recovery. Only an explicit `false` from the server counts as a primary. */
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
