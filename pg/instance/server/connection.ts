/**
 * The agent's SQL connections to its local server: a few persistent ones, and dedicated ones on request.
 *
 * The agent must stay responsive when the server is not. So every statement has a deadline, waits for catalog locks are
 * cut short (R37), and unauthenticated clients are evicted if they occupy all connection slots.
 *
 * @module
 */
import { messageOf, sendSignal } from "../../../base/mod.ts";
import { InstanceError, nativeCodeOf } from "../host/errors.ts";
import { CLOCK, settleWithin, type Timeout } from "../host/polling.ts";
import { isLoginLocked, isPostgresIn, listTitlesSince, readLastPid } from "../host/processes.ts";
import type { Settings } from "../host/session_settings.ts";
import { BlockedLogins } from "./blocked_logins.ts";
import { type Client, createClient, type LocalServer, type LoginOptions } from "./client.ts";
import { withFreeSlot } from "./connection_slots.ts";
import {
  leavesConnectionUsable,
  LOCK_NOT_AVAILABLE,
  lockedError,
  loginRepairStatement,
  statementError,
  translateQueryError,
  wasConnectionLost,
} from "./query_errors.ts";
import { HAS_OVERSIZED_DEFAULTS, oversizedDefaultsError } from "./role_defaults.ts";

/** The persistent connections, one per purpose, so that a slow one blocks no other. */
export type ConnectionName =
  /** The agent's status queries and reloads. */
  | "control"
  /** The periodic test write that detects a hung primary. */
  | "probe"
  /** The agent's changes to sessions, slots and roles. */
  | "work"
  /** Queries for the router, the API, backups and metrics. Unlike the agent's, they may wait for locks. */
  | "auxiliary";

/**
 * How long the agent waits for a lock before it gives up on the query. On a standby, a catalog lock replayed from a
 * dead primary lasts until promotion, so waiting for it could block the failover (R37). This also keeps its sessions
 * out of the deadlocks of a transaction that locks one catalog after another.
 */
const LOCK_WAIT_MS = 100;

/** Lock timeouts are kept out of the server log, where they would repeat twice a second. The agent reports them. */
const SHORT_LOCK_WAIT = { lock_timeout: String(LOCK_WAIT_MS), log_min_messages: "fatal" };

/**
 * The settings of each persistent connection. The probe does not wait for standbys, or a dead standby would make a
 * healthy primary appear to hang (R9).
 */
const PERSISTENT_SETTINGS: Readonly<Record<ConnectionName, Settings>> = {
  control: SHORT_LOCK_WAIT,
  probe: { ...SHORT_LOCK_WAIT, synchronous_commit: "local" },
  work: SHORT_LOCK_WAIT,
  auxiliary: {},
};

/** The default statement timeout. */
export const DEFAULT_QUERY_TIMEOUT_MS = 5_000;

/** A dedicated connection, which never reconnects. The caller must close it. */
export interface DedicatedConnection {
  /** The backend's PID. */
  readonly pid: number;
  /** Runs one statement; without parameters also several, in one transaction. */
  run<T>(text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]>;
  /** Closes the connection, even during a statement. */
  end(): Promise<void>;
}

/** How to open a dedicated connection. */
export interface ConnectionOptions extends LoginOptions, Timeout {
  /** Logs in even if the database's defaults are oversized. This is for a backup, in which nobody can reset them. */
  readonly acceptsOversizedDefaults?: boolean;
}

interface Statement extends Timeout {
  readonly text: string;
  readonly params: readonly unknown[];
}

/**
 * All connections of this process to a local server. Every statement has a deadline. When it expires, its backend is
 * terminated and the connection is discarded, because it may be stuck.
 */
export class Connections {
  /** Called when a persistent connection closes. There is one listener, which an assignment replaces. */
  onLost: () => void = () => {};
  /** Why the agent's last login was refused, and how to fix that; null if it succeeded. Only this class sets it. */
  loginRefusal: string | null = null;
  readonly #target: LocalServer;
  /** The agent's open connections. */
  readonly #clients = new Set<Client>();
  readonly #persistent = new Map<ConnectionName, Client>();
  readonly #blockedLogins = new BlockedLogins((client) => this.#end(client));

  constructor(target: LocalServer) {
    this.#target = target;
  }

  /**
   * The backends of the agent's sessions, which are spared when clients are terminated. Unlike a name, a PID cannot be
   * faked.
   */
  ownPids(): number[] {
    return [...this.#clients].map(({ pid }) => pid).filter((pid) => pid !== null);
  }

  /** Runs one statement on a persistent connection. It must be idempotent: it is retried if the connection breaks. */
  run<T>(name: ConnectionName, text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]> {
    return withFreeSlot(this.#target, async () => {
      try {
        return await this.#runWithReconnect<T>(name, { text, params, timeoutMs });
      } catch (error) {
        throw this.#translate(error);
      }
    });
  }

  /** Retries once if a reused connection turns out to have been lost while it was idle. */
  async #runWithReconnect<T>(name: ConnectionName, statement: Statement): Promise<T[]> {
    const deadlineMs = CLOCK.nowMs() + statement.timeoutMs;
    const isReused = this.#persistent.has(name);
    try {
      return await this.#runPersistent<T>(name, statement);
    } catch (error) {
      if (!isReused || !wasConnectionLost(error)) throw error;
      const timeoutMs = Math.max(1, Math.ceil(deadlineMs - CLOCK.nowMs()));
      return await this.#runPersistent<T>(name, { ...statement, timeoutMs });
    }
  }

  async #runPersistent<T>(name: ConnectionName, statement: Statement): Promise<T[]> {
    const client = this.#persistent.get(name) ??
      this.#addClient({ settings: PERSISTENT_SETTINGS[name] }, () => this.onLost());
    this.#persistent.set(name, client);
    try {
      // Prepared, because planning the observation query takes ten times as long as running it.
      return await this.#runOnce<T>(client, statement, { prepare: true });
    } catch (error) {
      const isUsable = client.pid !== null && leavesConnectionUsable(this.#translate(error));
      if (!isUsable) {
        // A concurrent statement may already have replaced this client.
        if (this.#persistent.get(name) === client) this.#persistent.delete(name);
        await this.#end(client);
      }
      throw error;
    }
  }

  /**
   * Opens a dedicated connection. The caller must close it. This is the only way into a user's database; see
   * docs/internals/database-owners.md.
   */
  open(options: ConnectionOptions): Promise<DedicatedConnection> {
    // A TCP login simulates a client, so it must not evict others from their slots.
    if (options.tcp) return this.#openDedicated(options);
    return withFreeSlot(this.#target, () => this.#openDedicated(options));
  }

  async #openDedicated(options: ConnectionOptions): Promise<DedicatedConnection> {
    const client = this.#addClient(options);
    let pid: number;
    try {
      if (!options.acceptsOversizedDefaults) await this.#requireReadableDefaults(client.database, options);
      pid = await this.#logIn(client, options.timeoutMs);
    } catch (error) {
      await this.#end(client);
      throw this.#translate(error);
    }

    const run = async <T>(text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]> => {
      // The library would log in again, without the session's state, and perhaps to another database of this name.
      if (client.pid === null) throw new InstanceError("no_connection", "PostgreSQL has closed the connection");
      try {
        return await this.#runOnce<T>(client, { text, params, timeoutMs }, { prepare: false });
      } catch (error) {
        // This may be a user's statement, whose lock timeout says nothing about the catalogs.
        if (nativeCodeOf(error) === LOCK_NOT_AVAILABLE) throw statementError(error);
        throw this.#translate(error);
      }
    };
    return { pid, run, end: () => this.#end(client) };
  }

  /** Throws if a login would apply oversized defaults. It asks in the database postgres, which pgraft cannot avoid. */
  async #requireReadableDefaults(database: string, { timeoutMs }: Timeout): Promise<void> {
    if (database === "postgres") return;
    const rows = await this.session({ timeoutMs }, (run) => run(HAS_OVERSIZED_DEFAULTS, database));
    if (rows.length > 0) throw oversizedDefaultsError(database);
  }

  /** Runs `use` on a dedicated connection. The timeout applies to each statement. */
  async session<R>(options: ConnectionOptions, use: (run: RunSql, pid: number) => Promise<R>): Promise<R> {
    const connection = await this.open(options);
    try {
      return await use((text, ...params) => connection.run(text, params, options.timeoutMs), connection.pid);
    } finally {
      await connection.end();
    }
  }

  /** Closes the persistent connections; the next statement reconnects. */
  async drop(): Promise<void> {
    const all = [...this.#persistent.values(), ...this.#blockedLogins.takeAll()];
    this.#persistent.clear();
    await Promise.all(all.map((client) => this.#end(client)));
  }

  #addClient(options: LoginOptions, onClose = (): void => {}): Client {
    const client = createClient(this.#target, options, onClose);
    this.#clients.add(client);
    return client;
  }

  /** Closes a client, unless its login is blocked. That one is closed when its login ends. */
  async #end(client: Client): Promise<void> {
    if (this.#blockedLogins.owns(client)) return;
    this.#clients.delete(client);
    await client.end();
  }

  /**
   * Logs in and returns the backend's PID. `lock_timeout` does not apply yet, so a lock wait is detected by process
   * title.
   */
  async #logIn(client: Client, timeoutMs: number): Promise<number> {
    const { user, database } = client;
    const deadlineMs = CLOCK.nowMs() + timeoutMs;
    if (await this.#blockedLogins.staysBlocked(database, LOCK_WAIT_MS)) throw lockedError(null);

    const sincePid = readLastPid();
    const login = this.#sendFirstStatement(client);
    while (true) {
      const finished = await settleWithin(Math.min(LOCK_WAIT_MS, deadlineMs - CLOCK.nowMs()), login);
      if (finished) return finished.value;
      // Reading thousands of titles would delay a slow login further, so only the last check reads them all. The
      // backend is older than `sincePid` if a concurrent statement has begun the login, but that one then tracks it.
      const isLate = CLOCK.nowMs() >= deadlineMs;
      const processes = listTitlesSince(this.#target.dataDir, isLate ? null : sincePid);
      // Check for a lock before the deadline: a lock wait shows that the server is alive, and a timeout does not.
      if (this.#blockedLogins.owns(client) || isLoginLocked(processes, user, database)) {
        this.#blockedLogins.add(client, login);
        throw lockedError(null);
      }
      if (isLate) throw this.#timedOut(timeoutMs);
    }
  }

  /** Triggers the login, with a statement that does nothing in a new session and reads no catalog. */
  async #sendFirstStatement(client: Client): Promise<number> {
    const isAgentLogin = client.user === this.#target.superuser && client.database === "postgres";
    try {
      const { state } = await client.sql.unsafe("discard plans");
      client.pid = state.pid;
      if (isAgentLogin) this.loginRefusal = null;
      return state.pid;
    } catch (error) {
      throw isAgentLogin ? this.#recordLoginRefusal(error) : error;
    }
  }

  /** If a refused login has a known fix, records it in `loginRefusal`. Returns the error to throw. */
  #recordLoginRefusal(error: unknown): unknown {
    const sqlState = nativeCodeOf(error);
    const repair = loginRepairStatement(sqlState, this.#target.superuser);
    if (repair === null) return error;
    this.loginRefusal = "pgraft cannot log in to PostgreSQL, so a new primary cannot accept connections: " +
      `${messageOf(error)}. Revert the change that caused this, or run as a superuser: ${repair}`;
    return new InstanceError("query_failed", this.loginRefusal, sqlState);
  }

  /** Logs in if necessary and runs a statement, both within one deadline. A late result is ignored. */
  async #runOnce<T>(
    client: Client,
    { text, params, timeoutMs }: Statement,
    { prepare }: { readonly prepare: boolean },
  ): Promise<T[]> {
    const deadlineMs = CLOCK.nowMs() + timeoutMs;
    if (client.pid === null) await this.#logIn(client, timeoutMs);
    const result = await settleWithin(
      deadlineMs - CLOCK.nowMs(),
      client.sql.unsafe<T[]>(text, params.map(asParameter), { prepare }),
    );
    if (result) return [...result.value] as T[];
    this.#terminateBackend(client);
    throw this.#timedOut(timeoutMs);
  }

  /**
   * Ends a statement that was given up, so that its repetitions cannot pile up. A cancel request could make a commit
   * that no standby has confirmed report success (R26).
   */
  #terminateBackend({ pid }: Client): void {
    if (pid !== null && isPostgresIn(pid, this.#target.dataDir)) sendSignal(pid, "SIGTERM");
  }

  #translate(error: unknown): InstanceError {
    return translateQueryError(error, this.#target.socketPath);
  }

  #timedOut(timeoutMs: number): InstanceError {
    return new InstanceError(
      "timeout",
      `PostgreSQL did not respond on "${this.#target.socketPath}" within ${Math.round(timeoutMs)} ms. The ` +
        "disk or the host may be hung",
    );
  }
}

/** Runs a statement in a session. */
export type RunSql = <T>(text: string, ...params: string[]) => Promise<T[]>;

function asParameter(value: unknown): string | number | boolean | null {
  if (value === null || value === undefined) return null;
  if (typeof value === "number" || typeof value === "boolean") return value;
  return String(value);
}
