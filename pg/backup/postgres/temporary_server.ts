import { join } from "node:path";
import {
  destroyPath,
  nullIfClosed,
  pathExists,
  pause,
  readTextFileIfExists,
  removeIfThere,
  sendSignal,
  withTimeout,
} from "../../../base/mod.ts";
import {
  CLOCK,
  Connections,
  type DedicatedConnection,
  DEFAULT_QUERY_TIMEOUT_MS,
  killProcessesIn,
  readControl,
  settingFlags,
  settleWithin,
  socketIn,
  spawnCommand,
} from "../../instance/mod.ts";
import { hasInPlaceTablespaces } from "./in_place.ts";
import type { RestoreDestination } from "./unpack.ts";

const POLL_MS = 50;
const STOP_TIMEOUT_MS = 3_600_000;
const QUIT_TIMEOUT_MS = 5000;
const LOG_CHARS = 8000;
/** The error about a configuration file names no cause. That is in the lines before it. */
const ERROR = /\b(?:FATAL|PANIC|LOG(?=: +(?:invalid value|unrecognized config|could not open config))): +(.*)/g;
/** The primary may have raised its limit since the backup, and neither pg_control nor the WAL records that. */
const MAX_ORIGINS = 10_000;

/**
 * Asks this process for each file, over the server's own input and output. If this process dies, the signal ends the
 * server: an exit code would tell it that the archive ends here.
 */
const RESTORE_COMMAND = "echo pgraft-restore %f; read -r code || kill -KILL $$; exit $code";

/** The copy has the settings of a member. It must reach nobody, run no jobs, and fit beside a running node. */
const SETTINGS: Readonly<Record<string, string>> = {
  listen_addresses: "",
  primary_conninfo: "",
  synchronous_standby_names: "",
  archive_mode: "off",
  archive_cleanup_command: "",
  recovery_end_command: "",
  max_worker_processes: "0",
  max_logical_replication_workers: "0",
  autovacuum: "off",
  ssl: "off",
  fsync: "off",
  huge_pages: "off",
  shared_buffers: "128MB",
  dynamic_shared_memory_type: "mmap",
  max_wal_size: "256MB",
  min_wal_size: "128MB",
  wal_keep_size: "0",
  logging_collector: "off",
  log_destination: "stderr",
  lc_messages: "C",
  cluster_name: "pgraft_restore",
};

/** Where a restored copy runs. */
export interface TemporaryServerOptions extends RestoreDestination {
  /** A directory that only this OS user can enter. Whoever reaches the socket is trusted. */
  readonly socketDir: string;
  /** It only names the socket. */
  readonly port: number;
  /** The node's own parameters. Its libraries and locales replace those of the backup, which it may lack. */
  readonly parameters: ReadonlyMap<string, string>;
}

/** A PostgreSQL on a restored copy, which has a socket and no port. Disposal ends it at once. */
export interface TemporaryServer extends AsyncDisposable {
  /** Resolves with true once it takes connections, and with false if it ends before that. */
  untilReady(): Promise<boolean>;
  /** Resolves when it has ended, with the errors in its log. */
  readonly ended: Promise<string>;
  connect(user: string, database: string): Promise<DedicatedConnection>;
  /** Shuts it down cleanly, or throws. */
  stop(): Promise<void>;
}

/** Returns a file of the archive; null if there is none. */
type ProvideWalFile = (name: string) => Promise<Uint8Array | null>;

async function answerRequests(child: Deno.ChildProcess, dataDir: string, provide: ProvideWalFile): Promise<void> {
  const writer = child.stdin.getWriter();
  try {
    // One short line comes at a time, so none is split.
    for await (const chunk of child.stdout) {
      const [, name] = /pgraft-restore (\S+)\n/.exec(new TextDecoder().decode(chunk)) ?? [];
      if (name === undefined) continue;
      const bytes = await provide(name);
      const path = join(dataDir, "pg_wal", name.endsWith(".history") ? "RECOVERYHISTORY" : "RECOVERYXLOG");
      if (bytes) await Deno.writeFile(path, bytes, { mode: 0o600 });
      await writer.write(new TextEncoder().encode(bytes ? "0\n" : "1\n")).catch(nullIfClosed);
    }
  } finally {
    await writer.close().catch(nullIfClosed);
  }
}

async function readErrors(child: Deno.ChildProcess): Promise<string> {
  let log = "";
  for await (const chunk of child.stderr) log = (log + new TextDecoder().decode(chunk)).slice(-LOG_CHARS);
  const errors = [...log.matchAll(ERROR)].map(([, text]) => text);
  return errors.join("; ") || (log.trimEnd().split("\n").at(-1) ?? "");
}

async function launch(
  { binaries, dataDir, socketDir, port, parameters, purpose }: TemporaryServerOptions,
  settings: Readonly<Record<string, string>>,
): Promise<Deno.ChildProcess> {
  const hbaFile = join(socketDir, `restore_${port}_hba.conf`);
  await Deno.writeTextFile(hbaFile, "local all all trust\n", { mode: 0o600 });
  await removeIfThere(join(socketDir, `.s.PGSQL.${port}.lock`));
  const control = await readControl(dataDir);
  const all = {
    ...control.ok && Object.fromEntries(control.value.leastSettings),
    ...Object.fromEntries([...parameters].filter(([name]) => /^lc_|_preload_libraries$/.test(name))),
    ...SETTINGS,
    [binaries.major < 18 ? "max_replication_slots" : "max_active_replication_origins"]: MAX_ORIGINS,
    ...purpose === "temporary" && hasInPlaceTablespaces(binaries) && { allow_in_place_tablespaces: "on" },
    ...settings,
    // An adopted postgresql.conf may name the files of the member that it came from.
    data_directory: dataDir,
    hba_file: hbaFile,
    ident_file: "/dev/null",
    external_pid_file: join(socketDir, `restore_${port}.pid`),
    unix_socket_directories: `"${socketDir}"`,
    port,
  };
  return spawnCommand(join(binaries.dir, "postgres"), ["-D", dataDir, ...settingFlags(Object.entries(all))], {});
}

/** Starts PostgreSQL on a restored copy. With `provide`, it gets its WAL from there. */
export async function startTemporaryServer(
  destination: TemporaryServerOptions,
  settings: Readonly<Record<string, string>>,
  provide: ProvideWalFile | null,
): Promise<TemporaryServer> {
  const { dataDir, socketDir, port, signal } = destination;
  const child = await launch(destination, { ...settings, restore_command: provide ? RESTORE_COMMAND : "" });
  const failures: unknown[] = [];
  const answering = answerRequests(child, dataDir, provide ?? (() => Promise.resolve(null))).catch((error) =>
    failures.push(error)
  );
  let isRunning = true;
  const exited = child.status.finally(() => isRunning = false);
  const ended = Promise.all([readErrors(child), exited, answering]).then(([errors]) => errors);
  return {
    ended,
    async untilReady(): Promise<boolean> {
      // Recovery takes as long as the WAL is, so only the signal limits it.
      while (isRunning && failures.length === 0) {
        signal.throwIfAborted();
        if (/^ready\s*$/m.test(await readTextFileIfExists(join(dataDir, "postmaster.pid")) ?? "")) return true;
        await pause(CLOCK, POLL_MS, signal);
      }
      if (failures.length > 0) throw failures[0];
      return false;
    },
    connect: (superuser, database) =>
      new Connections({
        socketPath: socketIn(socketDir, port),
        superuser,
        major: () => destination.binaries.major,
        dataDir,
        log: () => {},
      }).open({
        database,
        timeoutMs: DEFAULT_QUERY_TIMEOUT_MS,
      }),
    async stop(): Promise<void> {
      if (isRunning) sendSignal(child.pid, "SIGINT");
      const status = await withTimeout(exited, { clock: CLOCK, timeoutMs: STOP_TIMEOUT_MS, signal });
      signal.throwIfAborted();
      if (!status?.value.success) {
        throw new Error(`The restored database did not shut down cleanly: ${status ? await ended : "check the disk"}`);
      }
    },
    async [Symbol.asyncDispose](): Promise<void> {
      if (isRunning) sendSignal(child.pid, "SIGQUIT");
      await settleWithin(QUIT_TIMEOUT_MS, exited);
      await killProcessesIn(dataDir);
      await ended;
    },
  };
}

/** Removes a temporary copy, and ends the server that a killed process has left in it. */
export async function removeTemporaryInstance(dataDir: string): Promise<void> {
  if (!await pathExists(dataDir)) return;
  await killProcessesIn(dataDir);
  await destroyPath(dataDir, { kind: "scratch" });
}
