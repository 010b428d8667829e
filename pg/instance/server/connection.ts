/**
 * The agent's SQL connections to its local server: a few persistent ones, and dedicated ones on request.
 *
 * The agent must stay responsive when the server is not. So every statement has a deadline, waits for catalog locks are
 * cut short (R37), and unauthenticated clients are evicted if they occupy all connection slots.
 *
 * @module
 */
import { createConnection } from "node:net";
import postgres from "postgres";
import { endOf, type HostPort, messageOf, nullIfClosed, pause, pidsIn, sendSignal } from "../../../base/mod.ts";
import { InstanceError, nativeCodeOf, sqlStateOf, TOO_MANY_CONNECTIONS } from "../host/errors.ts";
import type { InstanceLog } from "../host/options.ts";
import { CLOCK, settleWithin, type Timeout } from "../host/polling.ts";
import { isLoginLocked, titleOf } from "../host/processes.ts";
import { sessionSettings, type Settings, withoutPreloadOverrides } from "../host/session_settings.ts";
import {
  leavesConnectionUsable,
  LOCK_NOT_AVAILABLE,
  lockedError,
  loginRepairStatement,
  statementError,
  translateQueryError,
  wasConnectionLost,
} from "./query_errors.ts";

/** The persistent connections, one per purpose, so that a slow one blocks no other. */
export type ConnectionName = "control" | "probe" | "work" | "waits";

/**
 * How long the agent waits for a lock before it gives up on the query (R37). This also keeps its sessions out of the
 * deadlocks of a transaction that locks one catalog after another.
 */
const LOCK_WAIT_MS = 100;

/** Lock timeouts are kept out of the server log, where they would repeat twice a second. The agent reports them. */
const SHORT_LOCK_WAIT = { lock_timeout: String(LOCK_WAIT_MS), log_min_messages: "fatal" };

/** The settings of each persistent connection. The probe never waits for standbys (R9). */
const PERSISTENT_SETTINGS: Readonly<Record<ConnectionName, Settings>> = {
  control: SHORT_LOCK_WAIT,
  probe: { ...SHORT_LOCK_WAIT, synchronous_commit: "local" },
  work: SHORT_LOCK_WAIT,
  // For queries on behalf of router clients and scrapers, so that they never block the agent.
  waits: {},
};

/** The default statement timeout. */
export const DEFAULT_QUERY_TIMEOUT_MS = 5_000;

/** A fixed reconnect delay: the library's own backoff grows to seconds. */
const RECONNECT_PAUSE_S = 0.01;

/** How often to try when the server is full. Other clients may take a freed slot first. */
const MAX_TRIES = 5;
/** The process title of a backend that waits for a network client to authenticate. */
const AUTHENTICATING = /\(\d+\) authentication$/;
/** How long a terminated backend needs to free its connection slot. */
const BACKEND_EXIT_MS = 20;

/** A dedicated connection. The caller must close it. */
export interface DedicatedConnection {
  /** The backend's PID. */
  readonly pid: number;
  /** Runs one statement; without parameters also several, in one transaction. */
  run<T>(text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]>;
  /** Closes the connection, even during a statement. */
  end(): Promise<void>;
}

/** How to open a dedicated connection. */
export interface ConnectionOptions extends Timeout {
  readonly settings?: Settings;
  /** `postgres` by default. */
  readonly database?: string;
  /** The superuser by default. */
  readonly user?: string;
  /** By default the login is over the local socket, without a password. */
  readonly tcp?: HostPort & { readonly password: string };
  /** Whether the session loads the configured libraries, as a client's does. A missing one then fails the login. */
  readonly loadsLibraries?: boolean;
}

/** A connection and its backend PID, which is 0 until the first response. */
interface Client {
  readonly sql: postgres.Sql;
  readonly user: string;
  readonly database: string;
  pid: number;
}

interface Statement extends Timeout {
  readonly text: string;
  readonly params: readonly unknown[];
}

/** The server that connections go to. */
interface Target {
  readonly socketPath: string;
  readonly superuser: string;
  /** A major upgrade changes it. */
  readonly major: () => number;
  /**
   * Its process titles reveal logins that wait for a lock, and unauthenticated clients that fill the connection slots.
   */
  readonly dataDir: string;
  readonly log: InstanceLog;
}

/**
 * All connections of this process to a local server. Every statement has a deadline. When it expires, the connection is
 * discarded, because it may be stuck.
 */
export class Connections {
  /** Called when a connection closes. */
  onLost: () => void = () => {};
  /** Why the agent's last login was refused, and how to fix that; null if it succeeded. */
  loginRefusal: string | null = null;
  readonly #target: Target;
  /** The agent's open connections. */
  readonly #clients = new Set<Client>();
  readonly #persistent = new Map<ConnectionName, Client>();
  /**
   * For each database, the login that waits for a lock. Its backend does not notice a closed connection, so each new
   * try would take another connection slot. So no new login is tried until this one has ended.
   */
  readonly #lockedLogins = new Map<string, { readonly client: Client; readonly ended: Promise<void> }>();

  constructor(target: Target) {
    this.#target = target;
  }

  /**
   * The backends of the agent's sessions, which are spared when clients are terminated. Unlike a name, a PID cannot be
   * faked.
   */
  ownPids(): number[] {
    return [...this.#clients].map(({ pid }) => pid).filter((pid) => pid > 0);
  }

  /** Runs one statement on a persistent connection. It must be idempotent: it is retried if the connection breaks. */
  run<T>(name: ConnectionName, text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]> {
    return this.#withFreeSlot(async () => {
      try {
        return await this.#runWithReconnect<T>(name, { text, params, timeoutMs });
      } catch (error) {
        throw translateQueryError(error, this.#target.socketPath);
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
    const client = this.#persistent.get(name) ?? this.#connect({ settings: PERSISTENT_SETTINGS[name] });
    this.#persistent.set(name, client);
    try {
      // Prepared, because planning the observation query takes ten times as long as running it.
      return await this.#runOnce<T>(client, statement, { prepare: true });
    } catch (error) {
      if (client.pid === 0 || !leavesConnectionUsable(translateQueryError(error, this.#target.socketPath))) {
        if (this.#persistent.get(name) === client) this.#persistent.delete(name);
        await this.#end(client);
      }
      throw error;
    }
  }

  /** Opens a dedicated connection. The caller must close it. */
  open(options: ConnectionOptions): Promise<DedicatedConnection> {
    // A TCP login simulates a client, so it must not evict others from their slots.
    if (options.tcp) return this.#openDedicated(options);
    return this.#withFreeSlot(() => this.#openDedicated(options));
  }

  async #openDedicated(options: ConnectionOptions): Promise<DedicatedConnection> {
    const client = this.#connect(options);
    try {
      await this.#logIn(client, options.timeoutMs);
    } catch (error) {
      await this.#end(client);
      throw translateQueryError(error, this.#target.socketPath);
    }

    const run = async <T>(text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]> => {
      try {
        return await this.#runOnce<T>(client, { text, params, timeoutMs }, { prepare: false });
      } catch (error) {
        // This may be a user's statement, whose lock timeout says nothing about the catalogs.
        if (nativeCodeOf(error) === LOCK_NOT_AVAILABLE) throw statementError(error);
        throw translateQueryError(error, this.#target.socketPath);
      }
    };
    return { pid: client.pid, run, end: () => this.#end(client) };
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
    const all = [...this.#persistent.values(), ...this.#lockedLogins.values().map(({ client }) => client)];
    this.#persistent.clear();
    this.#lockedLogins.clear();
    await Promise.all(all.map((client) => this.#end(client)));
  }

  /** Creates a client. The library connects at its first statement. */
  #connect(options: Omit<ConnectionOptions, "timeoutMs">): Client {
    const { settings, database = "postgres", user = this.#target.superuser, tcp, loadsLibraries } = options;
    // In a startup packet, a NUL would terminate the name and inject a setting.
    if (`${user}${database}`.includes("\0")) {
      throw new InstanceError("query_failed", "No name has a NUL character", "3D000");
    }

    const major = this.#target.major();
    const overrides = sessionSettings(major, user === this.#target.superuser ? "superuser" : "member");
    const defaults = loadsLibraries ? withoutPreloadOverrides(overrides) : overrides;
    // The library would split an IPv6 address in `host` at its colons, so it gets a socket.
    const transport = tcp
      ? { socket: () => createConnection({ host: tcp.host, port: tcp.port }) }
      : { path: this.#target.socketPath };

    const sql = postgres({
      ...transport,
      user,
      database,
      pass: tcp?.password ?? "",
      max: 1,
      prepare: true,
      fetch_types: false,
      idle_timeout: 0,
      max_lifetime: null,
      // Each statement has a deadline, which includes its login.
      connect_timeout: 0,
      backoff: () => RECONNECT_PAUSE_S,
      onnotice: () => {},
      onclose: () => {
        client.pid = 0;
        this.onLost();
      },
      connection: {
        application_name: "pgraft",
        ...defaults,
        ...settings,
      },
    });
    const client: Client = { sql, user, database, pid: 0 };
    this.#clients.add(client);
    return client;
  }

  /** Closes a client, unless its login is blocked. `#trackLockedLogin()` closes that one later. */
  async #end(client: Client): Promise<void> {
    if (this.#lockedLogins.get(client.database)?.client === client) return;
    this.#clients.delete(client);
    // Without a timeout it may never resolve. It fails only if the connection is already closed.
    await client.sql.end({ timeout: 0 }).catch(nullIfClosed);
  }

  /**
   * Logs in and reads the backend's PID. `lock_timeout` does not apply yet, so a lock wait is detected by process
   * title.
   */
  async #logIn(client: Client, timeoutMs: number): Promise<void> {
    const { user, database } = client;
    const deadlineMs = CLOCK.nowMs() + timeoutMs;
    const blocked = this.#lockedLogins.get(database);
    if (blocked && !await settleWithin(LOCK_WAIT_MS, blocked.ended)) throw lockedError(null);

    const login = this.#sendFirstStatement(client);
    while (!await settleWithin(Math.min(LOCK_WAIT_MS, deadlineMs - CLOCK.nowMs()), login)) {
      if (isLoginLocked(this.#target.dataDir, user, database)) {
        this.#trackLockedLogin(client, login);
        throw lockedError(null);
      }
      if (CLOCK.nowMs() >= deadlineMs) throw this.#timedOut(timeoutMs);
    }
  }

  /** Triggers the login, with a statement that does nothing in a new session and reads no catalog. */
  async #sendFirstStatement(client: Client): Promise<void> {
    const isAgentLogin = client.user === this.#target.superuser && client.database === "postgres";
    try {
      const { state } = await client.sql.unsafe("discard plans");
      client.pid = state.pid;
      if (isAgentLogin) this.loginRefusal = null;
    } catch (error) {
      throw isAgentLogin ? this.#recordLoginRefusal(error) : error;
    }
  }

  /** Keeps a database's first blocked login open until it finishes, and then closes it. */
  #trackLockedLogin(client: Client, login: Promise<void>): void {
    const { database } = client;
    if (this.#lockedLogins.has(database)) return;

    const ended = endOf(login).then(async () => {
      // `drop()` may have closed it already.
      if (this.#lockedLogins.get(database)?.client !== client) return;
      this.#lockedLogins.delete(database);
      await this.#end(client);
    });
    this.#lockedLogins.set(database, { client, ended });
  }

  /** If a refused login has a known fix, records it in `loginRefusal`. Returns the error to throw. */
  #recordLoginRefusal(error: unknown): unknown {
    const sqlState = nativeCodeOf(error);
    const repair = loginRepairStatement(sqlState, this.#target.superuser);
    if (repair === null) return error;
    this.loginRefusal = `The agent can't log in to PostgreSQL, so no new primary can open: ${messageOf(error)}. ` +
      `Undo what has caused that, or run as a superuser: ${repair}`;
    return new InstanceError("query_failed", this.loginRefusal, sqlState);
  }

  /** Logs in if necessary and runs a statement, both within one deadline. A late result is ignored. */
  async #runOnce<T>(
    client: Client,
    { text, params, timeoutMs }: Statement,
    { prepare }: { readonly prepare: boolean },
  ): Promise<T[]> {
    const deadlineMs = CLOCK.nowMs() + timeoutMs;
    if (client.pid === 0) await this.#logIn(client, timeoutMs);
    const result = await settleWithin(
      deadlineMs - CLOCK.nowMs(),
      client.sql.unsafe<T[]>(text, params.map(asParameter), { prepare }),
    );
    if (result) return [...result.value] as T[];
    throw this.#timedOut(timeoutMs);
  }

  /**
   * Runs an operation; if the server is full, frees connection slots and retries. Any client holds a slot while it
   * authenticates, even one reserved for superusers. The affected clients must retry.
   */
  async #withFreeSlot<T>(run: () => Promise<T>): Promise<T> {
    const { dataDir, log } = this.#target;
    for (let tries = 1;; tries++) {
      try {
        return await run();
      } catch (error) {
        if (sqlStateOf(error) !== TOO_MANY_CONNECTIONS || tries === MAX_TRIES) throw error;
        const pids = pidsIn(dataDir).filter((pid) => AUTHENTICATING.test(titleOf(pid)));
        if (pids.length === 0) throw error;
        for (const pid of pids) sendSignal(pid, "SIGTERM");
        log("warning", "PostgreSQL had no free connection slot: unauthenticated connections were terminated", {
          logins: pids.length,
        });
        await pause(CLOCK, BACKEND_EXIT_MS);
      }
    }
  }

  #timedOut(timeoutMs: number): InstanceError {
    return new InstanceError(
      "timeout",
      `PostgreSQL did not answer at "${this.#target.socketPath}" within ${Math.round(timeoutMs)} ms: ` +
        "its disk or the machine may be stuck",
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
