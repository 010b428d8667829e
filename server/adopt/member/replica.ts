/**
 * A member's replica of a remote source. It starts as a base backup, runs as a plain standby until the cut-over, and
 * then becomes the node's data directory.
 *
 * ```text
 *   start(): copying --> starting --> streaming --> stopAt() --> leaveRecovery(), on the future primary only
 * ```
 *
 * Each step of an adoption is a new process, so the state is always read from the files and the running processes.
 *
 * @module
 */
import { join } from "node:path";
import {
  destroyPath,
  formatLsn,
  listNames,
  pathExists,
  pidsIn,
  quoteLiteral,
  readTextFileIfExists,
  removeIfExists,
  writePrivateFile,
} from "../../../base/mod.ts";
import {
  fixedSettings,
  formatSettings,
  hasRecordAfter,
  killProcessesIn,
  lastLines,
  recordAt,
  REPLACED_FILES,
  runSingleUserMode,
  type ShutdownCheckpoint,
  userSettings,
} from "../../../pg/instance/mod.ts";
import type { AdoptionPlan, SourceOf, StepOutput } from "../messages.ts";
import { awaitReplay, ForeignServer, shutDown } from "./foreign_server.ts";
import { nullIfProgramFailed, startDetached } from "./machine.ts";
import type { AdoptingNode } from "./record.ts";
import { RemoteServer } from "./remote_server.ts";
import { isShutdownCheckpoint } from "./shutdown_watch.ts";

const LOG_FILE = "copy.log";
const LOG_TAIL_BYTES = 4096;
/** The standby does not listen on TCP, so its port only names the socket file. */
const STANDBY_PORT = "1";

/**
 * Takes the base backup unless there is one, and starts it as a standby. It is a shell script so that it can outlive
 * the step. The source's configuration files are removed, because they may contain passwords or paths of its machine.
 */
const FOLLOW_SCRIPT = `bin=$1 data=$2 staging=$3 source=$4 slot=$5
if [ ! -f "$data/PG_VERSION" ]; then
  "$bin/pg_basebackup" -d "$source" -D "$staging" --slot="$slot" --checkpoint=fast --no-manifest --no-password
  for name in ${REPLACED_FILES.join(" ")}; do rm -f "$staging/$name" "$staging/$name.before-pgraft"; done
  : >"$staging/standby.signal"
  chmod 700 "$staging"
  sync "$staging"
  mv -T "$staging" "$data"
fi
exec "$bin/postgres" -D "$data" -c config_file="$PWD/postgresql.conf"`;

/** This member's replica of the source: a plain standby that accepts no clients, and that no agent manages yet. */
export class SourceReplica {
  readonly source: RemoteServer;
  readonly #standby: ForeignServer;

  constructor(private readonly node: AdoptingNode, private readonly remote: SourceOf<"remote">) {
    const { options, socketDir } = node.instance.data;
    this.source = new RemoteServer(node, remote);
    this.#standby = new ForeignServer(options.binaries.dir, {
      host: socketDir,
      port: STANDBY_PORT,
      user: options.superuser,
    });
  }

  /** Whether `FOLLOW_SCRIPT` is taking the base backup. It leaves the work directory when it becomes PostgreSQL. */
  get #isCopying(): boolean {
    return pidsIn(this.node.workDir).length > 0;
  }

  get #isRunning(): boolean {
    return this.node.instance.processes.isOccupied();
  }

  /**
   * Whether replay has paused. It does when the source raises a limit such as `max_connections` above the value on this
   * standby (T30 in docs/internals/rules.md).
   */
  async #isPaused(): Promise<boolean> {
    // The query fails until the standby accepts connections, and replay cannot pause before that.
    const paused = await this.#standby.query("select pg_catalog.pg_is_wal_replay_paused()").catch(nullIfProgramFailed);
    return paused === "t";
  }

  /** Starts the base backup, or the standby if the backup is complete. Does nothing while either is making progress. */
  async start(): Promise<void> {
    const { workDir } = this.node;
    const { data } = this.node.instance;
    // A paused standby needs a restart with the higher limits, which `#writeSettings` provides.
    if (await this.#isPaused()) await shutDown(data.options.binaries.dir, data.path);
    if (this.#isCopying || this.#isRunning) return;

    const slot = quoteLiteral(this.remote.slot);
    if (!await pathExists(data.file("PG_VERSION"))) {
      // An interrupted base backup cannot be resumed, so start again. The slot reserves WAL from its creation.
      await this.#removeFiles(data.staging, { kind: "scratch" });
      await this.source.query(
        `select pg_catalog.pg_create_physical_replication_slot(${slot}, true)
          where ${slot} not in (select slot_name from pg_catalog.pg_replication_slots)`,
      );
    }

    await this.#writeSettings();
    const source = this.source.conninfo({ application_name: this.remote.slot });
    const args = [data.options.binaries.dir, data.path, data.staging, source, this.remote.slot];
    await startDetached(["/bin/sh", "-ec", FOLLOW_SCRIPT, "sh", ...args], {
      logFile: join(workDir, LOG_FILE),
      directory: workDir,
    });
  }

  /** Configures the standby with the cluster's parameters, no archiving, and only a private socket to listen on. */
  async #writeSettings(): Promise<void> {
    const { workDir } = this.node;
    const { data, files } = this.node.instance;
    const hbaFile = join(workDir, "pg_hba.conf");
    await writePrivateFile(hbaFile, "local all all trust\n");
    // The limits that a standby must match are read from its data, so they are unknown before the base backup.
    const hasData = await pathExists(data.file("PG_VERSION"));
    const fixed = hasData ? fixedSettings(await files.parameters.withStandbyLimits()) : [];
    const settings = new Map([
      ...userSettings({ parameters: data.options.parameters, least: new Map(), major: data.options.binaries.major }),
      ...files.parameters.loweredSettings,
      ...fixed,
      ...Object.entries({
        primary_conninfo: this.source.conninfo({ application_name: this.remote.slot }),
        primary_slot_name: this.remote.slot,
        wal_receiver_status_interval: "1s",
        listen_addresses: "",
        port: STANDBY_PORT,
        unix_socket_directories: `"${data.socketDir}"`,
        hba_file: hbaFile,
        ident_file: "/dev/null",
        ssl: "off",
        archive_mode: "off",
        archive_cleanup_command: "",
        logging_collector: "off",
        log_destination: "stderr",
      }),
    ]);
    await writePrivateFile(join(workDir, "postgresql.conf"), formatSettings(settings));
  }

  async #logTail(): Promise<string> {
    const text = await readTextFileIfExists(join(this.node.workDir, LOG_FILE)) ?? "";
    return lastLines(text.slice(-LOG_TAIL_BYTES).trim().split("\n").slice(-2).join("\n"));
  }

  /** Reports the replica's progress. Lag is measured on the source, or a disconnected standby would seem caught up. */
  async progress(): Promise<StepOutput<"progress">> {
    const name = quoteLiteral(this.remote.slot);
    if (this.#isCopying) {
      const row = await this.source.query(
        `select backup_streamed, backup_total
          from pg_catalog.pg_stat_progress_basebackup join pg_catalog.pg_stat_replication using (pid)
          where application_name = ${name}`,
      );
      // There is no row while pg_basebackup is not connected, and no total until the source has estimated it.
      const [bytes = 0, totalBytes = 0] = row.split("|").map(Number);
      return { kind: "copying", bytes, totalBytes };
    }
    if (!this.#isRunning || await this.#isPaused()) return { kind: "stopped", log: await this.#logTail() };

    const lag = await this.source.query(
      `select pg_catalog.max(pg_catalog.pg_current_wal_lsn() - replay_lsn)
        from pg_catalog.pg_stat_replication where application_name = ${name}`,
    );
    if (lag !== "") return { kind: "streaming", lagBytes: Number(lag) };

    // The standby is not connected. It can catch up only while its slot retains the WAL.
    const slots = await this.source.query(
      `select 1 from pg_catalog.pg_replication_slots where slot_name = ${name} and wal_status <> 'lost'`,
    );
    if (slots !== "") return { kind: "starting", log: await this.#logTail() };
    throw new Error(
      "The source server has already removed WAL that this node requires. Run pgraft adopt --undo and start again",
    );
  }

  /** Runs a checkpoint on the source and on this standby, to shorten their shutdowns. */
  async checkpoint(): Promise<void> {
    await this.source.query("checkpoint");
    await this.#standby.query("checkpoint");
  }

  /** Stops the standby, and verifies that its WAL ends with the source's shutdown checkpoint. */
  async stopAt(end: ShutdownCheckpoint): Promise<void> {
    const { data, bootstrap } = this.node.instance;
    if (this.#isRunning) await awaitReplay(this.#standby, end);
    await shutDown(data.options.binaries.dir, data.path);

    // The dry run throws unless the standby has stopped at this checkpoint. The LSN may come from the operator, so
    // also verify that the record is a shutdown checkpoint, and that the source wrote nothing after it.
    await bootstrap.adoptStandby(end, { isDryRun: true });
    const segmentBytes = (await data.control())?.segmentBytes ?? 0;
    const last = await recordAt(data.path, segmentBytes, end.checkpointLsn);
    const isShutdown = last !== null && isShutdownCheckpoint(last);
    if (isShutdown && !await hasRecordAfter(data.path, segmentBytes, last.endLsn)) return;
    throw new Error(
      `The source server's WAL does not end with a shutdown checkpoint at LSN ${formatLsn(end.checkpointLsn)}`,
    );
  }

  /** Turns the stopped standby into a stopped primary on the same timeline, so that the others can follow it. */
  async leaveRecovery(): Promise<void> {
    const { data, files } = this.node.instance;
    await removeIfExists(data.file("standby.signal"));

    // Without standby.signal, a start performs crash recovery, which unlike a promotion keeps the timeline. Single-user
    // mode with no statements does that and shuts down again.
    const { code, stderr } = await runSingleUserMode(
      data.options.binaries,
      data.path,
      [],
      files.parameters.loweredSettings,
    );
    if (code !== 0) throw new Error(`Could not complete recovery of the cloned data directory: ${lastLines(stderr)}`);
  }

  /** Deletes the replica and the slots, but only while the source still has the database. */
  async remove(plan: AdoptionPlan): Promise<void> {
    const { workDir } = this.node;
    const { data } = this.node.instance;
    // The password file is written before replication starts, so without it there is nothing to delete.
    if (!await this.source.hasPasswordFile()) return;
    await this.source.requireRunning(plan);

    await killProcessesIn(workDir);
    await this.node.instance.processes.killAll();

    await this.source.dropSlots(plan);
    for (const path of [data.staging, data.path]) {
      await this.#removeFiles(path, { kind: "operator", command: "pgraft adopt --undo" });
    }
  }

  /** Deletes a data directory and its tablespaces. The preflight checks found the tablespace directories empty. */
  async #removeFiles(path: string, reason: Parameters<typeof destroyPath>[1]): Promise<void> {
    for (const location of this.remote.tablespaces) {
      for (const name of await listNames(location)) {
        if (name.startsWith(`PG_${this.node.instance.data.options.binaries.major}_`)) {
          await destroyPath(join(location, name), reason);
        }
      }
    }
    await destroyPath(path, reason);
  }
}
