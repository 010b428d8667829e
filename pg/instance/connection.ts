import { createConnection } from "node:net";
import postgres from "postgres";
import {
  type Clock,
  type HostPort,
  messageOf,
  type WaitLimits,
  withTimeout,
} from "../../base/mod.ts";
import { InstanceError, TOO_MANY_CONNECTIONS } from "./errors.ts";

/** The persistent connections, one per purpose, so that a slow one blocks no other. */
type ConnectionName = "control" | "probe" | "work" | "waits";

/**
 * Startup settings of every session. They override database and role defaults; with `role` a database owner could
 * otherwise choose the session's privileges.
 */
const START_SETTINGS: Readonly<Record<string, string>> = {
  role: "none",
  standard_conforming_strings: "on",
  default_transaction_read_only: "off",
  statement_timeout: "0",
  lock_timeout: "0",
  idle_session_timeout: "0",
  idle_in_transaction_session_timeout: "0",
  // An abandoned statement would otherwise keep waiting for a lock and hold its connection slot.
  client_connection_check_interval: "1000",
};

/** Additional settings for the agent's own statements. */
const OWN_SETTINGS: Readonly<Record<string, string>> = {
  // With another path a superuser's session runs the functions and operators of whoever may create in `public`, or
  // owns the database.
  search_path: "pg_catalog, pg_temp",
  // A missing library would block the login. The client library omits empty values, hence the space.
  local_preload_libraries: " ",
  // Results are parsed, so their format must not be the user's choice.
  DateStyle: "ISO, MDY",
  IntervalStyle: "postgres",
  TimeZone: "UTC",
  bytea_output: "hex",
  extra_float_digits: "1",
  // A standby refuses every statement under "serializable".
  default_transaction_isolation: "read committed",
  // With jit_above_cost = 0 each health check takes seconds, and a healthy primary counts as hung.
  jit: "off",
  // Otherwise the status query is planned anew at least five times on each new connection.
  plan_cache_mode: "force_generic_plan",
};

/**
 * How long the agent waits for a lock before it goes on without the answer (R37). This also keeps its sessions out of
 * the deadlocks of a transaction that locks one catalog after another.
 */
const LOCK_WAIT_MS = 100;

/** The agent reports these errors itself. In the server's log they would repeat twice a second. */
const IMPATIENT = {
  lock_timeout: String(LOCK_WAIT_MS),
  log_min_messages: "fatal",
};

/** R9: the probe never waits for standbys. */
const KEPT_SETTINGS: Readonly<
  Record<ConnectionName, Readonly<Record<string, string>>>
> = {
  control: IMPATIENT,
  probe: { ...IMPATIENT, synchronous_commit: "local" },
  work: IMPATIENT,
  // For queries on behalf of router clients and scrapers, so that they never block the agent.
  waits: {},
};

/** How long a statement may take where the caller does not say. */
export const DEFAULT_QUERY_TIMEOUT_MS = 5_000;

/** The library's own pauses between tries grow to seconds. */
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

/** The address and password of a login over TCP. */
interface TcpLogin extends HostPort {
  readonly password: string;
}

/** A dedicated connection. The caller must close it. */
export interface DedicatedConnection {
  /** The backend's PID. */
  readonly pid: number;
  /** Runs one statement; without parameters also several, in one transaction. */
  run<T>(
    text: string,
    params: readonly unknown[],
    timeoutMs: number,
  ): Promise<T[]>;
  /** Closes the connection, even during a statement. */
  end(): Promise<void>;
}

/** All connections of this process to the local server. */
export interface Connections {
  /**
   * The backend PIDs of the agent's sessions, which are spared when clients are terminated. Unlike a name, a PID
   * cannot be faked.
   */
  ownPids(): ReadonlySet<number>;
  /** The server's own socket. */
  readonly socketPath: string;
  /** Runs one statement on a persistent connection. */
  run<T>(
    name: ConnectionName,
    text: string,
    params: readonly unknown[],
    timeoutMs: number,
  ): Promise<T[]>;
  /** Opens a dedicated connection. */
  open(options: {
    readonly timeoutMs: number;
    readonly settings?: Readonly<Record<string, string>>;
    /** @default {"postgres"} */
    readonly database?: string;
    /** @default {the superuser} */
    readonly user?: string;
    /** @default {the local socket, without a password} */
    readonly tcp?: TcpLogin;
    /**
     * Whether the connection runs users' statements. It then has the role's `search_path`, so the agent must set one
     * before its own statements, and it is terminated with the clients.
     *
     * @default {false}
     */
    readonly isForUsers?: boolean;
  }): Promise<DedicatedConnection>;
  /** Closes the persistent connections; the next statement reconnects. */
  drop(): Promise<void>;
}

interface Statement {
  readonly text: string;
  readonly params: readonly unknown[];
  readonly timeoutMs: number;
  /** Whether to prepare the statement. Planning the observation query takes ten times as long as running it. */
  readonly isKept: boolean;
}

interface PersistentConnections {
  has(name: ConnectionName): boolean;
  run<T>(name: ConnectionName, statement: Statement): Promise<T[]>;
  drop(): Promise<void>;
}

/** A connection and its backend PID, which is 0 until the first response. */
interface Link {
  readonly sql: postgres.Sql;
  readonly user: string;
  readonly database: string;
  pid: number;
}

interface Target {
  readonly clock: Clock;
  readonly socketPath: string;
  readonly user: string;
  readonly tcp?: TcpLogin;
  /** Called when a connection closes. */
  readonly onLost: () => void;
  /** Frees connection slots on a full server; returns whether it did. */
  readonly makeRoom: () => Promise<boolean>;
  /** Whether a login of a role to a database waits for a lock. */
  readonly isLoginLocked: (user: string, database: string) => boolean;
}

/** A target with the connections of the agent's own that have not been ended. */
interface Site extends Target {
  readonly links: Set<Link>;
  /**
   * For each database, the login that waits for a lock. Its backend does not notice a closed connection, so each new
   * try would take another connection slot. There is none until this one has ended.
   */
  readonly lockedLogins: Map<string, LockedLogin>;
}

interface LockedLogin {
  readonly link: Link;
  readonly ended: Promise<void>;
}

function connect(
  target: Target,
  settings: Readonly<Record<string, string>>,
  database = "postgres",
): Link {
  const { tcp } = target;
  const sql = postgres({
    // The library would split an IPv6 address in `host` at its colons, so it gets a socket.
    ...tcp
      ? { socket: () => createConnection({ host: tcp.host, port: tcp.port }) }
      : { path: target.socketPath },
    user: target.user,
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
      target.onLost();
    },
    connection: {
      application_name: "pgraft",
      ...START_SETTINGS,
      ...settings,
    },
  });
  const link: Link = { sql, user: target.user, database, pid: 0 };
  return link;
}

/** `end()` without a timeout may never resolve, so there is always one. */
async function endNow(
  { links, lockedLogins }: Site,
  link: Link,
): Promise<void> {
  if (lockedLogins.get(link.database)?.link === link) return;
  links.delete(link);
  try {
    await link.sql.end({ timeout: 0 });
  } catch {
    // The connection is already closed.
  }
}

function codeOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : "";
}

function isLost(error: unknown): boolean {
  return LOST_CODES.includes(codeOf(error));
}

/** Converts the client library's error to an `InstanceError`. */
function translate(error: unknown, socketPath: string): InstanceError {
  if (error instanceof InstanceError) return error;
  const code = codeOf(error);
  if (code === LOCK_NOT_AVAILABLE) return lockedError(code);
  if (/^[0-9A-Z]{5}$/.test(code) && !isLost(error)) return refusalOf(error);
  return new InstanceError(
    "no_connection",
    `PostgreSQL does not answer at "${socketPath}": ${
      messageOf(error)
    } (${code}); see its log`,
    /^57P0/.test(code) ? code : null,
  );
}

function refusalOf(error: unknown): InstanceError {
  const code = codeOf(error);
  return new InstanceError(
    "query_failed",
    `PostgreSQL refused: ${messageOf(error)} (SQLSTATE ${code})`,
    code,
  );
}

/** SQLSTATE lock_not_available. */
const LOCK_NOT_AVAILABLE = "55P03";

function lockedError(sqlState: string | null): InstanceError {
  return new InstanceError(
    "locked",
    "A transaction holds a lock on a system catalog, so pgraft's queries wait: let it finish, or end it on the primary",
    sqlState,
  );
}

function timeoutError({ socketPath }: Site, timeoutMs: number): InstanceError {
  return new InstanceError(
    "timeout",
    `PostgreSQL did not answer at "${socketPath}" within ${timeoutMs} ms: its disk or the machine may be stuck`,
  );
}

/** Logs in and learns the backend's PID. No `lock_timeout` holds yet, so the process titles show a wait. */
async function logIn(site: Site, link: Link, timeoutMs: number): Promise<void> {
  const { clock, lockedLogins } = site;
  const { user, database } = link;
  const deadlineMs = clock.nowMs() + timeoutMs;
  const former = lockedLogins.get(database)?.ended;
  if (
    former && !await withTimeout(former, { clock, timeoutMs: LOCK_WAIT_MS })
  ) {
    throw lockedError(null);
  }
  // This statement does nothing in a new session, and needs no catalog.
  const login = link.sql.unsafe("discard plans").then((rows) => {
    link.pid = rows.state.pid;
  });
  const nextWait = (): WaitLimits => ({
    clock,
    timeoutMs: Math.min(LOCK_WAIT_MS, deadlineMs - clock.nowMs()),
  });
  while (!await withTimeout(login, nextWait())) {
    if (site.isLoginLocked(user, database)) {
      if (!lockedLogins.has(database)) keepLockedLogin(site, link, login);
      throw lockedError(null);
    }
    if (clock.nowMs() >= deadlineMs) throw timeoutError(site, timeoutMs);
  }
}

function keepLockedLogin(site: Site, link: Link, login: Promise<void>): void {
  const ended = login.catch(() => {}).then(async () => {
    if (site.lockedLogins.get(link.database)?.link !== link) return;
    site.lockedLogins.delete(link.database);
    await endNow(site, link);
  });
  site.lockedLogins.set(link.database, { link, ended });
}

/** Runs one statement. A result after the deadline is ignored. */
async function runOnce<T>(
  site: Site,
  link: Link,
  statement: Statement,
): Promise<T[]> {
  const { text, params, timeoutMs, isKept } = statement;
  const { clock } = site;
  const deadlineMs = clock.nowMs() + timeoutMs;
  if (link.pid === 0) await logIn(site, link, timeoutMs);
  const result = await withTimeout(
    link.sql.unsafe(text, params.map(asParameter), { prepare: isKept }),
    { clock, timeoutMs: deadlineMs - clock.nowMs() },
  );
  if (result === null) throw timeoutError(site, timeoutMs);
  return [...result.value] as unknown as T[];
}

async function openOwn(
  target: Site,
  link: Link,
  timeoutMs: number,
): Promise<DedicatedConnection> {
  const run = async <T>(
    text: string,
    params: readonly unknown[],
    boundMs: number,
  ): Promise<T[]> => {
    try {
      return await runOnce<T>(target, link, {
        text,
        params,
        timeoutMs: boundMs,
        isKept: false,
      });
    } catch (error) {
      // These are users' statements, whose lock timeouts say nothing about catalogs.
      throw codeOf(error) === LOCK_NOT_AVAILABLE
        ? refusalOf(error)
        : translate(error, target.socketPath);
    }
  };
  try {
    await logIn(target, link, timeoutMs);
    return { pid: link.pid, run, end: () => endNow(target, link) };
  } catch (error) {
    await endNow(target, link);
    throw translate(error, target.socketPath);
  }
}

function createKept(target: Site): PersistentConnections {
  const kept = new Map<ConnectionName, Link>();
  return {
    has: (name) => kept.has(name),
    run: async <T>(
      name: ConnectionName,
      statement: Statement,
    ): Promise<T[]> => {
      const link = kept.get(name) ??
        connect(target, { ...KEPT_SETTINGS[name], ...OWN_SETTINGS });
      kept.set(name, link);
      target.links.add(link);
      try {
        return await runOnce<T>(target, link, statement);
      } catch (error) {
        if (
          link.pid === 0 || !isStillGood(translate(error, target.socketPath))
        ) {
          if (kept.get(name) === link) kept.delete(name);
          await endNow(target, link);
        }
        throw error;
      }
    },
    drop: async () => {
      const all = [
        ...kept.values(),
        ...target.lockedLogins.values().map(({ link }) => link),
      ];
      kept.clear();
      target.lockedLogins.clear();
      await Promise.all(all.map((link) => endNow(target, link)));
    },
  };
}

/** An error of the statement leaves the connection good; after any other, a new one is surest. */
function isStillGood(error: InstanceError): boolean {
  return error.code === "locked" || error.code === "query_failed" &&
      !/^(53|57P)/.test(error.sqlState ?? "");
}

/**
 * Keeps connections to the local server. None has a statement without a deadline: where one passes, the
 * connection is thrown away, since it may be stuck for ever.
 *
 * @param target The socket and the role.
 */
export function createConnections(target: Target): Connections {
  const site: Site = { ...target, links: new Set(), lockedLogins: new Map() };
  const kept = createKept(site);
  return {
    ownPids: () =>
      new Set([...site.links].map(({ pid }) => pid).filter((pid) => pid > 0)),
    socketPath: target.socketPath,
    run: (name, text, params, timeoutMs) =>
      withRoom(
        site,
        () => runKept(site, kept, name, { text, params, timeoutMs }),
      ),
    open: (
      { timeoutMs, settings, database, user, tcp, isForUsers = false },
    ) => {
      const open = (): Promise<DedicatedConnection> => {
        const link = connect(
          { ...target, user: user ?? target.user, ...tcp && { tcp } },
          { ...settings, ...isForUsers ? {} : OWN_SETTINGS },
          database,
        );
        if (!isForUsers) site.links.add(link);
        return openOwn(site, link, timeoutMs);
      };
      // A login over TCP stands for a client, and takes no slot away from others.
      return tcp ? open() : withRoom(site, open);
    },
    drop: () => kept.drop(),
  };
}

/** Other clients may take a freed slot first. */
const MAX_TRIES = 5;

/** Runs an operation; if the server is full, frees connection slots and retries. */
async function withRoom<T>(
  { makeRoom }: Site,
  run: () => Promise<T>,
): Promise<T> {
  for (let tries = 1;; tries++) {
    try {
      return await run();
    } catch (error) {
      const isFull = error instanceof InstanceError &&
        error.sqlState === TOO_MANY_CONNECTIONS;
      if (!isFull || tries === MAX_TRIES || !await makeRoom()) throw error;
    }
  }
}

async function runKept<T>(
  { clock, socketPath }: Site,
  kept: PersistentConnections,
  name: ConnectionName,
  { text, params, timeoutMs }: Omit<Statement, "isKept">,
): Promise<T[]> {
  const deadlineMs = clock.nowMs() + timeoutMs;
  const wasKept = kept.has(name);
  const isKept = true;
  try {
    return await kept.run<T>(name, { text, params, timeoutMs, isKept });
  } catch (error) {
    // Retry only on a reused connection, which may have been lost while idle.
    if (!wasKept || !isLost(error)) throw translate(error, socketPath);
  }
  const leftMs = Math.max(1, Math.ceil(deadlineMs - clock.nowMs()));
  try {
    return await kept.run<T>(name, { text, params, timeoutMs: leftMs, isKept });
  } catch (error) {
    throw translate(error, socketPath);
  }
}

function asParameter(value: unknown): string | number | boolean | null {
  if (value === null || value === undefined) return null;
  if (typeof value === "number" || typeof value === "boolean") return value;
  return String(value);
}

/** Opens a session with the agent's settings on a temporary server. */
export function connectAtSocket(
  { database, ...server }: {
    readonly clock: Clock;
    readonly socketPath: string;
    readonly user: string;
    readonly database: string;
  },
): Promise<DedicatedConnection> {
  return createConnections({
    ...server,
    onLost: () => {},
    makeRoom: () => Promise.resolve(false),
    isLoginLocked: () => false,
  }).open({ database, timeoutMs: DEFAULT_QUERY_TIMEOUT_MS });
}
