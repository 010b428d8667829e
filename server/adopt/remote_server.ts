/** The steps on a machine that copies a server elsewhere, and streams from it until the cut-over. */
import { join } from "node:path";
import {
  destroyPath,
  formatHostPort,
  formatLsn,
  listNames,
  type Lsn,
  messageOf,
  pathExists,
  pause,
  pidsIn,
  probePort,
  quoteLiteral,
  readTextFileIfExists,
  removeIfThere,
  systemClock,
  writePrivateFile,
} from "../../base/mod.ts";
import {
  findBinaries,
  fixedSettings,
  formatSettings,
  hasRecordAfter,
  killProcessesIn,
  lastLines,
  listWalFiles,
  makePrivate,
  recordAt,
  REPLACED_FILES,
  requireLsn,
  runCommand,
  runSingle,
  segmentOf,
  segmentOfName,
  type ShutdownCheckpoint,
  userSettings,
  WalReader,
  type WalRecord,
} from "../../pg/instance/mod.ts";
import { POSTGRESQL_SETTINGS } from "../platform/config/sections/postgresql.ts";
import {
  awaitReplay,
  continueAs,
  ForeignServer,
  MEMBER_WAIT_MS,
  PAUSE_WAIT_MS,
  shutDown,
  startDetached,
  waitOnMember,
} from "./machine.ts";
import type { AdoptionPlan, MemberSurvey, SourceOf, StepInput, StepOutput } from "./messages.ts";
import { type AdoptingNode, type AdoptionFiles, workDirOf } from "./record.ts";
import { surveyServer } from "./preflight.ts";

const PASS_FILE = "source.pgpass";
const LOG_FILE = "copy.log";
const PROBE_TIMEOUT_MS = 2000;
const POLL_MS = 50;
const READ_BYTES = 64 * 2 ** 20;
const LOG_TAIL_BYTES = 4096;
/** A shutdown checkpoint names its own position as the start of replay, after its two headers. */
const SHUTDOWN = { manager: 0, operation: 0, redoAt: 26 };
/** The exit codes of pg_isready. */
const PING = { accepts: 0, silent: 2 };

/**
 * Copies the source unless that is done, and starts the copy as a standby. The source's own files could hold passwords,
 * or name paths of its machine, so they go.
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

/** Looks at a server on another machine. Changes nothing. */
export async function surveyRemoteServer(
  files: AdoptionFiles,
  { connection, given, password, attempt }: Extract<StepInput<"survey">, { kind: "remote" }>,
  ownUser: string | null,
): Promise<MemberSurvey> {
  const user = given["postgresql.os_user"] ?? ownUser ?? POSTGRESQL_SETTINGS.osUser.default ?? "";
  continueAs(user);
  const kept = attempt !== null && { passfile: join(workDirOf(await files.config()), PASS_FILE) };
  const { dir } = await findBinaries(given["postgresql.bin_dir"] ?? null);
  const server = await surveyServer(new ForeignServer(dir, { ...connection, ...kept }, password));
  const tablespaces = server.needs.tablespaces.map(({ location }) => location);
  return {
    name: "",
    user,
    source: { kind: "remote", connection, slot: "", tablespaces },
    server,
    node: { settings: { "postgresql.version": String(server.needs.major) }, notes: [] },
    members: [],
    tags: {},
    problems: server.isPrimary
      ? []
      : ["The source is a standby, which can't say where the WAL ends: give the URL of its primary"],
  };
}

/** How the names of an attempt's slots on the source begin. */
export function slotPrefix(attempt: string): string {
  return `adopt_${attempt.slice(0, 8)}_`;
}

/** Keeps the source's password until the cut-over, where only the node's user can read it. */
export async function keepPassword(workDir: string, password: string | null): Promise<void> {
  await writePrivateFile(
    join(workDir, PASS_FILE),
    password === null ? "" : `*:*:*:*:${password.replaceAll(/[\\:]/g, "\\$&")}\n`,
  );
}

function isShutdown({ manager, operation }: WalRecord): boolean {
  return manager === SHUTDOWN.manager && operation === SHUTDOWN.operation;
}

/** This member's copy of the source. It is a plain standby that admits no client, and no agent knows it yet. */
export class Copy {
  readonly #source: ForeignServer;
  readonly #standby: ForeignServer;

  constructor(private readonly node: AdoptingNode, private readonly remote: SourceOf<"remote">) {
    const { workDir, instance: { data: { options, socketDir } } } = node;
    this.#source = new ForeignServer(options.binaries.dir, {
      ...remote.connection,
      passfile: join(workDir, PASS_FILE),
    });
    this.#standby = new ForeignServer(options.binaries.dir, { host: socketDir, port: "1", user: options.superuser });
  }

  get #isCopying(): boolean {
    return pidsIn(this.node.workDir).length > 0;
  }

  get #isRunning(): boolean {
    return this.node.instance.processes.isOccupied();
  }

  /** Replay pauses when the source raises a limit that a standby must match (T30). The stream goes on meanwhile. */
  #isPaused(): Promise<boolean> {
    // A standby that admits no session yet can't pause.
    return this.#standby.query("select pg_catalog.pg_is_wal_replay_paused()").then((said) => said === "t", () => false);
  }

  /** Begins the copy, or starts its standby. Does nothing while either makes progress. */
  async follow(): Promise<void> {
    const { workDir, instance: { data } } = this.node;
    if (await this.#isPaused()) await shutDown(data.options.binaries.dir, data.path);
    if (this.#isCopying || this.#isRunning) return;
    const slot = quoteLiteral(this.remote.slot);
    if (!await pathExists(data.file("PG_VERSION"))) {
      await this.#removeFiles(data.staging, { kind: "scratch" });
      await this.#source.query(
        `select pg_catalog.pg_create_physical_replication_slot(${slot}, true) where ${slot} not in (select slot_name from pg_catalog.pg_replication_slots)`,
      );
    }
    await this.#writeSettings();
    const source = this.#source.conninfo({ application_name: this.remote.slot });
    await startDetached(
      [
        "/bin/sh",
        "-ec",
        FOLLOW_SCRIPT,
        "sh",
        data.options.binaries.dir,
        data.path,
        data.staging,
        source,
        this.remote.slot,
      ],
      { logFile: join(workDir, LOG_FILE), directory: workDir },
    );
  }

  /** The standby has the cluster's parameters, but reaches only the source, and only this user reaches it. */
  async #writeSettings(): Promise<void> {
    const { workDir, instance: { data, files } } = this.node;
    const hbaFile = join(workDir, "pg_hba.conf");
    await writePrivateFile(hbaFile, "local all all trust\n");
    const settings = new Map([
      ...userSettings({ parameters: data.options.parameters, least: new Map(), major: data.options.binaries.major }),
      ...files.loweredSettings,
      ...await pathExists(data.file("PG_VERSION")) ? fixedSettings(await files.given()) : [],
      ...Object.entries({
        primary_conninfo: this.#source.conninfo({ application_name: this.remote.slot }),
        primary_slot_name: this.remote.slot,
        wal_receiver_status_interval: "1s",
        listen_addresses: "",
        port: "1",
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

  /** The lag is what the source says, so that a broken link does not look like a standby that has caught up. */
  async progress(): Promise<StepOutput<"progress">> {
    const name = quoteLiteral(this.remote.slot);
    if (this.#isCopying) {
      const [bytes = 0, totalBytes = 0] = (await this.#source.query(
        `select backup_streamed, backup_total from pg_catalog.pg_stat_progress_basebackup join pg_catalog.pg_stat_replication using (pid) where application_name = ${name}`,
      )).split("|").map(Number);
      return { kind: "copying", bytes, totalBytes };
    }
    if (!this.#isRunning || await this.#isPaused()) return { kind: "stopped", log: await this.#logTail() };
    const lag = await this.#source.query(
      `select pg_catalog.max(pg_catalog.pg_current_wal_lsn() - replay_lsn) from pg_catalog.pg_stat_replication where application_name = ${name}`,
    );
    if (lag !== "") return { kind: "streaming", lagBytes: Number(lag) };
    const slots = await this.#source.query(
      `select 1 from pg_catalog.pg_replication_slots where slot_name = ${name} and wal_status <> 'lost'`,
    );
    if (slots !== "") return { kind: "starting", log: await this.#logTail() };
    throw new Error(
      "The source no longer keeps the WAL that this copy needs: run pgraft adopt --undo, and start again",
    );
  }

  /** Shortens the shutdowns of the source and of this standby. */
  async checkpoint(): Promise<void> {
    await this.#source.query("checkpoint");
    await this.#standby.query("checkpoint");
  }

  /**
   * Returns the position of the source's shutdown checkpoint, as the source tells it.
   *
   * A server that shuts down cleanly sends all its WAL to whoever streams from it, and nothing follows the checkpoint.
   * So this streams the WAL on a connection of its own, which began while the source was open, and reads it record by
   * record. If the last one before the connection ends is no shutdown checkpoint, the link broke or the source crashed.
   *
   * @param onReady Called once a shutdown can't be missed.
   */
  async awaitShutdown(onReady: () => Promise<void>): Promise<Lsn> {
    const { workDir, instance: { data } } = this.node;
    const segmentBytes = (await data.control())?.segmentBytes ?? 0;
    const scratch = await Deno.makeTempDir({ dir: workDir });
    const walDir = join(scratch, "pg_wal");
    await makePrivate(walDir);
    const name = `${this.remote.slot}_${Deno.pid}`;
    const stop = new AbortController();
    let ending: string | null = null;
    const receiving = runCommand(
      join(this.#source.binDir, "pg_receivewal"),
      ["-d", this.#source.conninfo({ application_name: name }), "-D", walDir, "--no-loop", "--no-password"],
      { timeoutMs: MEMBER_WAIT_MS, signal: stop.signal },
    ).then(({ stderr }) => lastLines(stderr), () => `it was still open after ${MEMBER_WAIT_MS / 1000} s`).then((why) =>
      ending = why
    );
    try {
      let start = "";
      const sql =
        `select pg_catalog.pg_current_wal_insert_lsn() from pg_catalog.pg_stat_replication where application_name = '${name}' and sent_lsn is not null`;
      await waitOnMember(
        "the source's WAL",
        async () => ending !== null || (start = await this.#source.query(sql)) !== "",
        PAUSE_WAIT_MS,
      );
      if (ending !== null) throw new Error(`The source's WAL can't be streamed: ${ending}`);
      await onReady();
      let shutdownLsn: Lsn | null = null;
      const reader = new WalReader(scratch, segmentBytes, requireLsn(start), (record) => {
        const head = new DataView(record.head.buffer, record.head.byteOffset);
        shutdownLsn = isShutdown(record) ? Number(head.getBigUint64(SHUTDOWN.redoAt, true)) : null;
      });
      while (ending === null) {
        if (await reader.read(READ_BYTES)) await pause(systemClock(), POLL_MS);
        for (const file of await listWalFiles(scratch, /^[0-9A-F]{24}$/)) {
          if (segmentOfName(file, segmentBytes) >= segmentOf(reader.endLsn, segmentBytes)) break;
          await destroyPath(join(walDir, file), { kind: "scratch" });
        }
      }
      for (const file of await listWalFiles(scratch, /\.partial$/)) {
        await Deno.rename(join(walDir, file), join(walDir, file.replace(".partial", "")));
      }
      await reader.read(Infinity);
      if (shutdownLsn !== null) return shutdownLsn;
      throw new Error(`The source has not said that it shut down cleanly: ${ending}`);
    } finally {
      stop.abort();
      await receiving;
      await destroyPath(scratch, { kind: "scratch" });
    }
  }

  /** Stops the standby, and proves that its WAL ends with the source's shutdown checkpoint. */
  async stopAt(end: ShutdownCheckpoint): Promise<void> {
    const { data, bootstrap } = this.node.instance;
    if (this.#isRunning) await awaitReplay(this.#standby, end);
    await shutDown(data.options.binaries.dir, data.path);
    await bootstrap.adoptStandby(end, { isDryRun: true });
    const segmentBytes = (await data.control())?.segmentBytes ?? 0;
    const last = await recordAt(data.path, segmentBytes, end.checkpointLsn);
    if (last !== null && isShutdown(last) && !await hasRecordAfter(data.path, segmentBytes, last.endLsn)) return;
    throw new Error(`The source's WAL does not end with a clean shutdown at ${formatLsn(end.checkpointLsn)}`);
  }

  /** Throws if the source answers. Silence may be a broken link, so it counts only if the operator vouches for the stop. */
  async requireSourceDown(isVouched: boolean): Promise<void> {
    const { host = "", port = "" } = this.remote.connection;
    const address = { host, port: Number(port) };
    let answers = false;
    await waitOnMember(`${formatHostPort(address)} to refuse connections, as a source that is down does`, async () => {
      const { kind } = await probePort(address, AbortSignal.timeout(PROBE_TIMEOUT_MS));
      if (kind !== "listening") return kind === "refused" || isVouched;
      // It may be the last moment of the shutdown, or a proxy.
      const program = join(this.#source.binDir, "pg_isready");
      const { code } = await runCommand(program, ["-d", this.#source.conninfo()], { timeoutMs: PAUSE_WAIT_MS });
      answers = code === PING.accepts;
      return answers || code === PING.silent && isVouched;
    }, PAUSE_WAIT_MS);
    if (answers) throw new Error("The source answers again, and pgraft can't fence it");
  }

  /** Makes the stopped standby a stopped primary on the same timeline, so that the other copies can follow it. */
  async leaveRecovery(): Promise<void> {
    const { data, files } = this.node.instance;
    await removeIfThere(data.file("standby.signal"));

    const { code, stderr } = await runSingle(data.options.binaries, data.path, [], files.loweredSettings);
    if (code !== 0) throw new Error(`The copy could not end its recovery: ${lastLines(stderr)}`);
  }

  /** Throws unless the source shows that it still has the database. Returns false if no copy can have begun. */
  async requireSource({ systemId }: AdoptionPlan): Promise<boolean> {
    if (!await pathExists(join(this.node.workDir, PASS_FILE))) return false;
    const found = await this.#source.query("select system_identifier from pg_catalog.pg_control_system()").catch(
      messageOf,
    );
    if (found === systemId) return true;
    throw new Error(
      `The copy may be the only one, because the source does not answer with its database: start it. It said: ${found}`,
    );
  }

  /**
   * Removes the copy, but only while the source has the database. Drops the slots of all members, because one that was
   * set up anew no longer knows its own.
   */
  async remove(plan: AdoptionPlan): Promise<void> {
    const { workDir, instance: { data } } = this.node;
    if (!await this.requireSource(plan)) return;
    await killProcessesIn(workDir);
    await this.node.instance.processes.killAll();
    const prefix = quoteLiteral(slotPrefix(plan.id));
    const slots = `pg_catalog.pg_replication_slots where pg_catalog.starts_with(slot_name, ${prefix})`;
    await waitOnMember("the source to drop the slots", async () => {
      await this.#source.query(`select pg_catalog.pg_terminate_backend(active_pid) from ${slots}`);
      await this.#source.query(`select pg_catalog.pg_drop_replication_slot(slot_name) from ${slots}`);
      return true;
    }, PAUSE_WAIT_MS);
    for (const path of [data.staging, data.path]) {
      await this.#removeFiles(path, { kind: "operator", command: "pgraft adopt --undo" });
    }
  }

  /** The tablespaces' directories were empty before. */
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
