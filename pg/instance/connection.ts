import { createConnection } from "node:net";
import postgres from "postgres";
import { type Clock, type HostPort, withTimeout } from "../../base/mod.ts";
import { messageOf } from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";

/** The persistent connections, one per purpose, so that a slow one blocks no other. */
export type ConnectionName = "control" | "probe" | "work" | "waits";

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
  // A standby refuses every statement under "serializable".
  default_transaction_isolation: "read committed",
  // With jit_above_cost = 0 each health check takes seconds, and a healthy primary counts as hung.
  jit: "off",
  // Otherwise the status query is planned anew at least five times on each new connection.
  plan_cache_mode: "force_generic_plan",
};

/** R9: the probe never waits for standbys. */
const KEPT_SETTINGS: Readonly<
  Record<ConnectionName, Readonly<Record<string, string>>>
> = {
  control: {},
  probe: { synchronous_commit: "local" },
  work: {},
  // For queries on behalf of router clients and scrapers, so that they never block the agent.
  waits: {},
};

/** How long a statement may take where the caller does not say. */
export const DEFAULT_QUERY_TIMEOUT_MS = 5_000;

/** A server that does not even answer a connection for so long is silent. */
const CONNECT_TIMEOUT_S = 5;

/** The library's own pauses between tries grow to seconds. */
const RECONNECT_PAUSE_S = 0.01;

/** The error codes of a lost connection, from the client library and from PostgreSQL. */
const LOST_CODES: readonly string[] = [
  "CONNECTION_CLOSED",
  "CONNECTION_ENDED",
  "CONNECTION_DESTROYED",
  "CONNECT_TIMEOUT",
  "ECONNRESET",
  "EPIPE",
  "57P01",
  "57P02",
];

/** The address and password of a login over TCP. */
export interface TcpLogin extends HostPort {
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
}

/** A target with the connections of the agent's own that have not been ended. */
interface Site extends Target {
  readonly links: Set<Link>;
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
    connect_timeout: CONNECT_TIMEOUT_S,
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
  const link: Link = { sql, pid: 0 };
  return link;
}

/** `end()` without a timeout may never resolve, so there is always one. */
async function endNow({ links }: Site, link: Link): Promise<void> {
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
  if (/^[0-9A-Z]{5}$/.test(code) && !isLost(error)) {
    return new InstanceError(
      "query_failed",
      `PostgreSQL refused: ${messageOf(error)} (SQLSTATE ${code})`,
      code,
    );
  }
  return new InstanceError(
    "no_connection",
    `PostgreSQL does not answer at "${socketPath}": ${
      messageOf(error)
    } (${code}); see its log`,
    /^57P0/.test(code) ? code : null,
  );
}

/** Runs one statement. A result after the deadline is ignored. */
async function runOnce<T>(
  target: Target,
  link: Link,
  statement: Statement,
): Promise<T[]> {
  const { text, params, timeoutMs, isKept } = statement;
  const how = { prepare: isKept };
  const answer = link.sql.unsafe(text, params.map(asParameter), how).then(
    (rows) => {
      link.pid = rows.state?.pid ?? link.pid;
      return [...rows] as unknown as T[];
    },
  );
  const result = await withTimeout(answer, { clock: target.clock, timeoutMs });
  if (result !== null) return result.value;
  throw new InstanceError(
    "timeout",
    `PostgreSQL did not answer at "${target.socketPath}" within ${timeoutMs} ms: its disk or the machine may be stuck`,
  );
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
      throw translate(error, target.socketPath);
    }
  };
  try {
    // Schema-qualified, because the session may have a user's search_path.
    const rows = await run<{ pid: number }>(
      "select pg_catalog.pg_backend_pid() as pid",
      [],
      timeoutMs,
    );
    return { pid: rows[0]?.pid ?? 0, run, end: () => endNow(target, link) };
  } catch (error) {
    await endNow(target, link);
    throw error;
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
        if (!isStillGood(translate(error, target.socketPath))) {
          if (kept.get(name) === link) kept.delete(name);
          await endNow(target, link);
        }
        throw error;
      }
    },
    drop: async () => {
      const all = [...kept.values()];
      kept.clear();
      await Promise.all(all.map((link) => endNow(target, link)));
    },
  };
}

/** An error of the statement leaves the connection good; after any other, a new one is surest. */
function isStillGood(error: InstanceError): boolean {
  return error.code === "query_failed" &&
    !/^(53|57P)/.test(error.sqlState ?? "");
}

/**
 * Keeps connections to the local server. None has a statement without a deadline: where one passes, the
 * connection is thrown away, since it may be stuck for ever.
 *
 * @param target The socket and the role.
 */
export function createConnections(target: Target): Connections {
  const site: Site = { ...target, links: new Set() };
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

/** SQLSTATE too_many_connections. */
const TOO_MANY_CONNECTIONS = "53300";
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
  }).open({ database, timeoutMs: DEFAULT_QUERY_TIMEOUT_MS });
}
