import { systemClock, withTimeout } from "../../base/mod.ts";

import postgres from "postgres";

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

/** A commit that came with this warning may be lost in a failover. */
const SYNC_WAIT_CANCELLED = /canceling (the )?wait for synchronous replication/;
/** The driver's timeout is in seconds. The caller's own deadline is the effective limit. */
const CONNECT_TIMEOUT_S = 5;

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
