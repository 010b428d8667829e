import { join } from "node:path";
import { sendSignal } from "../../../base/mod.ts";
import { killProcesses, signalAll } from "../../../cli/lab/processes.ts";
import { type ClusterNode, until, UNTIL_TIMEOUT_MS } from "../nodes/mod.ts";
import { freezeAllIn, pidsInDirectory, postmasterIn, processesNaming, readOrEmpty } from "./processes.ts";
import { noteSharedMemory } from "./shared_memory.ts";
import { connectPostgres, type WireConnection, type WireResult } from "./wire.ts";

/** The ports and the data directory of a node with PostgreSQL. */
export interface PgLocation {
  /** PostgreSQL's port on loopback. */
  readonly port: number;
  /** PostgreSQL's data directory. */
  readonly dataDir: string;
  /** The router's ports. */
  readonly router: { readonly readWrite: number; readonly readOnly: number };
}

/** A node with PostgreSQL, with methods that inject faults. The number that a fault returns is its start time. */
export interface PgNode extends PgLocation {
  readonly id: number;
  /** The pgraft process. */
  readonly agent: ClusterNode;
  /** Returns the postmaster's PID, or null if none is running. */
  postmaster(): number | null;
  /** Returns the PIDs of all PostgreSQL processes. */
  processes(): number[];
  /** Kills the postmaster with SIGKILL. Its children notice and exit. */
  killPostmaster(): number;
  /** Kills the agent with SIGKILL. */
  killAgent(): Promise<void>;
  /** Kills the agent, the guard and all PostgreSQL processes at once, like a power loss. */
  kill(): Promise<number>;
  /** Freezes the postmaster and its children. The agent keeps running. */
  freezePostgres(): number;
  /** Freezes the agent and PostgreSQL. Connections stay open but get no response. */
  freeze(): number;
  /** Resumes all frozen processes. */
  thaw(): void;
  /** Starts the agent again. */
  restart(): void;
  /** Runs statements as a client does. */
  query(sql: string, timeoutMs?: number): Promise<WireResult>;
  /** Runs statements over the agent's Unix socket, which works even while the server is closed to clients. */
  queryLocally(sql: string, timeoutMs?: number): Promise<WireResult>;
  /** Opens a client connection. The default database is `postgres`. */
  connect(database?: string): Promise<WireConnection>;
  /** Waits until all PostgreSQL processes have exited. */
  stopped(): Promise<void>;
  /** Returns the tail of the server log. */
  serverLog(): string;
}

const HOST = "127.0.0.1";
const LOG_CHARS = 6000;
/** Noise that PostgreSQL logs many times a second while it starts or has no upstream. */
const EVERYDAY =
  /starting up$|not yet accepting|Consistent recovery state has not|waiting for WAL to become|^\t|received SIGHUP|" changed to "/;

/** Wraps a node with methods that query its PostgreSQL and inject faults. */
export function createPgNode(agent: ClusterNode, place: PgLocation): PgNode {
  const { port, dataDir } = place;
  const runDir = join(agent.directory, "run");
  const processes = (): number[] => pidsInDirectory(dataDir);
  return {
    ...place,
    id: agent.id,
    agent,
    postmaster: () => postmasterIn(dataDir),
    processes,
    killPostmaster: () => {
      const pid = postmasterIn(dataDir);
      if (pid === null) throw new Error(`Node ${agent.id} has no postmaster`);
      noteSharedMemory([pid]);
      const nowMs = performance.now();
      sendSignal(pid, "SIGKILL");
      return nowMs;
    },
    killAgent: () => agent.kill(),
    kill: async () => {
      const guards = processesNaming(dataDir);
      const all = [agent.process().pid, ...guards, ...processes()];
      noteSharedMemory(processes());
      const nowMs = performance.now();
      // Nothing may notice the postmaster's death, as nothing would in a power loss (T40).
      for (const pid of new Set(all)) sendSignal(pid, "SIGSTOP");
      for (const pid of new Set(all)) sendSignal(pid, "SIGKILL");
      await agent.kill();
      await killProcesses(dataDir, pidsInDirectory, UNTIL_TIMEOUT_MS);
      return nowMs;
    },
    freezePostgres: () => {
      // Its agent may kill it.
      noteSharedMemory(processes());
      return freezeAllIn(dataDir);
    },
    freeze: () => {
      agent.freeze();
      return freezeAllIn(dataDir);
    },
    thaw: () => {
      signalAll(processes, "SIGCONT");
      if (agent.process().status() === null) agent.thaw();
    },
    restart: () => agent.restart(),
    query: async (sql, timeoutMs) => {
      using connection = await connectPostgres({ address: { host: HOST, port } });
      return await connection.query(sql, timeoutMs);
    },
    queryLocally: async (sql, timeoutMs) => {
      const socket = join(runDir, `.s.PGSQL.${port}`);
      using connection = await connectPostgres({ address: { socket } });
      return await connection.query(sql, timeoutMs);
    },
    connect: (database = "postgres") => connectPostgres({ address: { host: HOST, port }, database }),
    stopped: async () => {
      const what = `the server of node ${agent.id} has ended`;
      await until(() => processes().length === 0 || null, { what });
    },
    serverLog: () =>
      readOrEmpty(join(runDir, "server.log")).split("\n").filter((line) => !EVERYDAY.test(line)).join("\n").slice(
        -LOG_CHARS,
      ),
  };
}
