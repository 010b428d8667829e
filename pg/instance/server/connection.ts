import { createConnection } from "node:net";
import postgres from "postgres";
import {
  endOf,
  type HostPort,
  messageOf,
  nullIfClosed,
  pause,
  pidsIn,
  quoteIdentifier,
  sendSignal,
} from "../../../base/mod.ts";
import type { InstanceLog } from "../host/data_dir.ts";
import { InstanceError, nativeCodeOf, sqlStateOf, TOO_MANY_CONNECTIONS } from "../host/errors.ts";
import { CLOCK, isLoginLocked, settleWithin, type Timeout, titleOf } from "../host/processes.ts";
import { sessionSettings, type Settings, withoutPreloadOverrides } from "../host/session_settings.ts";

/** The persistent connections, one per purpose, so that a slow one blocks no other. */
export type ConnectionName = "control" | "probe" | "work" | "waits";

/** The statement that lets the agent in again, by the SQLSTATE with which its login is refused. */
function cureOfLogin(sqlState: string | null, superuser: string): string | null {
  switch (sqlState) {
    case "28000":
    case "42501":
      return `ALTER ROLE ${quoteIdentifier(superuser)} LOGIN SUPERUSER`;
    case "3D000":
      return "CREATE DATABASE postgres";
    case "55000":
      return "ALTER DATABASE postgres ALLOW_CONNECTIONS true";
    default:
      return null;
  }
}

/**
 * How long the agent waits for a lock before it gives up on the query (R37). This also keeps its sessions out of the
 * deadlocks of a transaction that locks one catalog after another.
 */
const LOCK_WAIT_MS = 100;

/** The agent reports these errors itself. In the server's log they would repeat twice a second. */
const SHORT_LOCK_WAIT = { lock_timeout: String(LOCK_WAIT_MS), log_min_messages: "fatal" };

/** The probe never waits for standbys (R9). */
const KEPT_SETTINGS: Readonly<Record<ConnectionName, Settings>> = {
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

/** The error codes of a lost connection, from the client library and from PostgreSQL. */
const LOST_CODES: readonly string[] = [
  "CONNECTION_CLOSED",
  "CONNECTION_ENDED",
  "CONNECTION_DESTROYED",
  "ECONNRESET",
  "EPIPE",
  "57P01",
  "57P02",
];

/** SQLSTATE lock_not_available. */
const LOCK_NOT_AVAILABLE = "55P03";

/** Other clients may take a freed slot first. */
const MAX_TRIES = 5;
/** The process title of a backend that waits for a network client to authenticate. */
const UNPROVEN = /\(\d+\) authentication$/;
/** How long a terminated backend needs to free its connection slot. */
const LEAVE_MS = 20;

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
interface Link {
  readonly sql: postgres.Sql;
  readonly user: string;
  readonly database: string;
  pid: number;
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
  /** Why the agent's own last login was refused, with the cure; null if it was not. */
  loginRefusal: string | null = null;
  readonly #target: Target;
  /** The agent's open connections. */
  readonly #links = new Set<Link>();
  readonly #kept = new Map<ConnectionName, Link>();
  /**
   * For each database, the login that waits for a lock. Its backend does not notice a closed connection, so each new
   * try would take another connection slot. So no new login is tried until this one has ended.
   */
  readonly #lockedLogins = new Map<string, { readonly link: Link; readonly ended: Promise<void> }>();

  constructor(target: Target) {
    this.#target = target;
  }

  /**
   * The backends of the agent's sessions, which are spared when clients are terminated. Unlike a name, a PID cannot be
   * faked.
   */
  ownPids(): number[] {
    return [...this.#links].map(({ pid }) => pid).filter((pid) => pid > 0);
  }

  /** Runs one statement on a persistent connection. It must be idempotent: it is retried if the connection breaks. */
  run<T>(name: ConnectionName, text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]> {
    return this.#withRoom(async () => {
      const deadlineMs = CLOCK.nowMs() + timeoutMs;
      const wasKept = this.#kept.has(name);
      return await this.#runKept<T>(name, text, params, timeoutMs).catch((error) => {
        // Retry only on a reused connection, which may have been lost while idle.
        if (!wasKept || !LOST_CODES.includes(nativeCodeOf(error))) throw error;
        return this.#runKept<T>(name, text, params, Math.max(1, Math.ceil(deadlineMs - CLOCK.nowMs())));
      }).catch((error) => Promise.reject(this.#translate(error)));
    });
  }

  async #runKept<T>(name: ConnectionName, text: string, params: readonly unknown[], timeoutMs: number): Promise<T[]> {
    const link = this.#kept.get(name) ?? this.#connect({ settings: KEPT_SETTINGS[name] });
    this.#kept.set(name, link);
    try {
      // Prepared, because planning the observation query takes ten times as long as running it.
      return await this.#runOnce<T>(link, text, params, timeoutMs, true);
    } catch (error) {
      if (link.pid === 0 || !isStillGood(this.#translate(error))) {
        if (this.#kept.get(name) === link) this.#kept.delete(name);
        await this.#end(link);
      }
      throw error;
    }
  }

  /** Opens a dedicated connection. The caller must close it. */
  open(options: ConnectionOptions): Promise<DedicatedConnection> {
    const open = async (): Promise<DedicatedConnection> => {
      const link = this.#connect(options);
      try {
        await this.#logIn(link, options.timeoutMs);
      } catch (error) {
        await this.#end(link);
        throw this.#translate(error);
      }
      return {
        pid: link.pid,
        run: <T>(text: string, params: readonly unknown[], timeoutMs: number) =>
          this.#runOnce<T>(link, text, params, timeoutMs, false).catch((error) => {
            // These are users' statements, whose lock timeouts say nothing about catalogs.
            throw nativeCodeOf(error) === LOCK_NOT_AVAILABLE ? refusalOf(error) : this.#translate(error);
          }),
        end: () => this.#end(link),
      };
    };
    // A TCP login simulates a client, so it must not evict others from their slots.
    return options.tcp ? open() : this.#withRoom(open);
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
    const all = [...this.#kept.values(), ...this.#lockedLogins.values().map(({ link }) => link)];
    this.#kept.clear();
    this.#lockedLogins.clear();
    await Promise.all(all.map((link) => this.#end(link)));
  }

  #connect(
    { settings, database = "postgres", user = this.#target.superuser, tcp, loadsLibraries }: Omit<
      ConnectionOptions,
      "timeoutMs"
    >,
  ): Link {
    // In a startup packet, it would end the name and begin a setting.
    if (`${user}${database}`.includes("\0")) {
      throw new InstanceError("query_failed", "No name has a NUL character", "3D000");
    }
    const major = this.#target.major();
    const overrides = sessionSettings(major, user === this.#target.superuser ? "superuser" : "member");
    const sql = postgres({
      // The library would split an IPv6 address in `host` at its colons, so it gets a socket.
      ...tcp
        ? { socket: () => createConnection({ host: tcp.host, port: tcp.port }) }
        : { path: this.#target.socketPath },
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
        link.pid = 0;
        this.onLost();
      },
      connection: {
        application_name: "pgraft",
        ...loadsLibraries ? withoutPreloadOverrides(overrides) : overrides,
        ...settings,
      },
    });
    const link: Link = { sql, user, database, pid: 0 };
    this.#links.add(link);
    return link;
  }

  async #end(link: Link): Promise<void> {
    if (this.#lockedLogins.get(link.database)?.link === link) return;
    this.#links.delete(link);
    // Without a timeout it may never resolve. It fails only if the connection is already closed.
    await link.sql.end({ timeout: 0 }).catch(nullIfClosed);
  }

  /**
   * Logs in and reads the backend's PID. `lock_timeout` does not apply yet, so a lock wait is detected by process
   * title.
   */
  async #logIn(link: Link, timeoutMs: number): Promise<void> {
    const { user, database } = link;
    const locked = this.#lockedLogins;
    const deadlineMs = CLOCK.nowMs() + timeoutMs;
    const former = locked.get(database)?.ended;
    if (former && !await settleWithin(LOCK_WAIT_MS, former)) throw lockedError(null);
    // This statement does nothing in a new session, and needs no catalog.
    const isAgents = user === this.#target.superuser && database === "postgres";
    const login = link.sql.unsafe("discard plans").then((rows) => {
      link.pid = rows.state.pid;
      if (isAgents) this.loginRefusal = null;
    }, (error) => Promise.reject(isAgents ? this.#withCure(error) : error));
    while (!await settleWithin(Math.min(LOCK_WAIT_MS, deadlineMs - CLOCK.nowMs()), login)) {
      if (isLoginLocked(this.#target.dataDir, user, database)) {
        if (locked.has(database)) throw lockedError(null);
        const ended = endOf(login).then(async () => {
          if (locked.get(database)?.link !== link) return;
          locked.delete(database);
          await this.#end(link);
        });
        locked.set(database, { link, ended });
        throw lockedError(null);
      }
      if (CLOCK.nowMs() >= deadlineMs) throw this.#timedOut(timeoutMs);
    }
  }

  #withCure(error: unknown): unknown {
    const sqlState = nativeCodeOf(error);
    const cure = cureOfLogin(sqlState, this.#target.superuser);
    if (cure === null) return error;
    this.loginRefusal = `The agent can't log in to PostgreSQL, so no new primary can open: ${messageOf(error)}. ` +
      `Undo what has caused that, or run as a superuser: ${cure}`;
    return new InstanceError("query_failed", this.loginRefusal, sqlState);
  }

  /** A result after the deadline is ignored. */
  async #runOnce<T>(
    link: Link,
    text: string,
    params: readonly unknown[],
    timeoutMs: number,
    prepare: boolean,
  ): Promise<T[]> {
    const deadlineMs = CLOCK.nowMs() + timeoutMs;
    if (link.pid === 0) await this.#logIn(link, timeoutMs);
    const result = await settleWithin(
      deadlineMs - CLOCK.nowMs(),
      link.sql.unsafe<T[]>(text, params.map(asParameter), { prepare }),
    );
    if (result) return [...result.value] as T[];
    throw this.#timedOut(timeoutMs);
  }

  /**
   * Runs an operation; if the server is full, frees connection slots and retries. Any client holds a slot while it
   * authenticates, even one reserved for superusers. The affected clients must retry.
   */
  async #withRoom<T>(run: () => Promise<T>): Promise<T> {
    const { dataDir, log } = this.#target;
    for (let tries = 1;; tries++) {
      try {
        return await run();
      } catch (error) {
        if (sqlStateOf(error) !== TOO_MANY_CONNECTIONS || tries === MAX_TRIES) throw error;
        const pids = pidsIn(dataDir).filter((pid) => UNPROVEN.test(titleOf(pid)));
        if (pids.length === 0) throw error;
        for (const pid of pids) sendSignal(pid, "SIGTERM");
        log("warning", "PostgreSQL had no free connection slot: unauthenticated connections were terminated", {
          logins: pids.length,
        });
        await pause(CLOCK, LEAVE_MS);
      }
    }
  }

  /** Converts the client library's error. */
  #translate(error: unknown): InstanceError {
    if (error instanceof InstanceError) return error;
    const code = nativeCodeOf(error);
    if (code === LOCK_NOT_AVAILABLE) return lockedError(code);
    if (/^[0-9A-Z]{5}$/.test(code) && !LOST_CODES.includes(code)) return refusalOf(error);
    return new InstanceError(
      "no_connection",
      `PostgreSQL does not answer at "${this.#target.socketPath}": ${messageOf(error)} (${code}); see its log`,
      /^57P0/.test(code) ? code : null,
    );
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

function refusalOf(error: unknown): InstanceError {
  const code = nativeCodeOf(error);
  const words = messageOf(error);
  return new InstanceError("query_failed", `PostgreSQL refused: ${words} (SQLSTATE ${code})`, code, words);
}

function lockedError(sqlState: string | null): InstanceError {
  return new InstanceError(
    "locked",
    "A transaction holds a lock on a system catalog, so pgraft's queries wait: let it finish, or end it on the primary",
    sqlState,
  );
}

/** A SQL error leaves the connection usable. After any other error, reconnecting is safer. */
function isStillGood(error: InstanceError): boolean {
  return error.code === "locked" || error.code === "query_failed" && !/^(53|57P)/.test(error.sqlState ?? "");
}

function asParameter(value: unknown): string | number | boolean | null {
  if (value === null || value === undefined) return null;
  if (typeof value === "number" || typeof value === "boolean") return value;
  return String(value);
}
