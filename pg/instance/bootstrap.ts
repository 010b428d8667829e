/**
 * Gives a cluster its first data directory, with initdb or by adopting an existing one. Either way the result starts as
 * a closed standby. It becomes primary only when the cluster appoints it, so a start outside pgraft cannot create a
 * second writable server (R25).
 *
 * @module
 */
import { join } from "node:path";
import { removeIfExists, syncPath } from "../../base/mod.ts";
import { AdoptedDatabase } from "./adopted_database.ts";
import { listAdoptionProblems, wasManaged } from "./adoption_checks.ts";
import { findCheckpointMismatch } from "./checkpoint_match.ts";
import { type ConfigFiles, keepOriginal } from "./config/files.ts";
import { readControl, type ShutdownCheckpoint } from "./host/control_file.ts";
import { type DataDir, writeStandbySignal } from "./host/data_dir.ts";
import { InstanceError } from "./host/errors.ts";
import { initdb } from "./initdb.ts";
import { type BootstrapContent, createBootstrapContent, NO_CONTENT } from "./initial_content.ts";
import { groupStatements } from "./server/member_roles.ts";
import type { Processes } from "./server/postmaster.ts";
import { runSingleUserMode, singleUserOutput } from "./single_user.ts";
import type { Wal } from "./wal/wal.ts";

/** The files of a data directory that an adoption replaces. */
export const REPLACED_FILES: readonly string[] = [
  "postgresql.conf",
  "postgresql.auto.conf",
  "pg_hba.conf",
  "pg_ident.conf",
];

interface InitializeOptions {
  readonly firstContent?: BootstrapContent;
  readonly signal?: AbortSignal;
}

/** Creates a cluster's first database, or adopts an existing one. */
export class Bootstrap {
  constructor(
    private readonly data: DataDir,
    private readonly wal: Wal,
    private readonly processes: Processes,
    private readonly files: ConfigFiles,
  ) {}

  /** Creates a new database atomically: a crash leaves no directory that looks complete. */
  initialize(
    { firstContent = NO_CONTENT, signal = new AbortController().signal }: InitializeOptions = {},
  ): Promise<{ readonly systemId: string }> {
    const data = this.data;
    return data.install(async (staging) => {
      await initdb(data, firstContent, signal);
      await this.#refuseBadRules(staging);
      await this.#createMemberGroup(staging);

      // Remove initdb's sample files, so that they are not backed up as the user's.
      await removeIfExists(join(staging, "pg_hba.conf"));
      await removeIfExists(join(staging, "pg_ident.conf"));
      await this.files.writeClosed(staging);

      // This needs a writable server, so it must precede standby.signal. That server listens only on a private socket.
      await createBootstrapContent(data, firstContent, signal);
      await writeStandbySignal(staging);
      await syncPath(staging);
      const control = await readControl(staging);
      if (control.ok) return { systemId: control.value.systemId };
      throw new InstanceError(
        "unreadable_data",
        `Invalid pg_control after initdb: ${control.reason}. Check the disk`,
      );
    });
  }

  /** Creates the group of the members' replication roles in a new database. */
  async #createMemberGroup(staging: string): Promise<void> {
    const { binaries, replicationUser } = this.data.options;
    // A standby's limits, such as max_connections, must be at least those in pg_control (T30). Running with the
    // configured values replaces initdb's there, which may be higher.
    const limits = this.files.parameters.loweredSettings;
    const statements = [...groupStatements(replicationUser, { exists: false }), "CHECKPOINT"];
    const result = await runSingleUserMode(binaries, staging, statements, limits);
    // This throws if a statement has failed. The output is not needed.
    singleUserOutput(
      result,
      `Creating the role "${replicationUser}"`,
      "No data directory was created. Fix the cause and restart pgraft",
    );
  }

  /** Throws if the pg_hba rules have an error that would keep all clients from logging in. */
  async #refuseBadRules(templateDir: string): Promise<void> {
    const fault = await this.files.validateWantedRules(templateDir);
    if (!fault?.blocksAllClients) return;
    throw new InstanceError(
      "bad_setting",
      `${fault.why}. The database was not created because no client could log in. Correct ` +
        "the rule and restart pgraft",
    );
  }

  /**
   * Takes over an existing, stopped database, so that every later start is a closed standby (R25). Overwritten files
   * are backed up. Safe to interrupt and repeat, with `resumes`.
   */
  async adopt({ resumes }: { readonly resumes: boolean }): Promise<void> {
    const data = this.data;
    const { path, options } = data;
    const problems = await listAdoptionProblems(options, { resumes });
    if (problems === null) {
      throw new InstanceError(
        "foreign_data",
        `Cannot adopt "${path}": the directory is empty. Correct data_dir in [postgresql]`,
      );
    }
    if (problems.length > 0) throw new InstanceError("foreign_data", problems.join("; "));

    await this.#refuseBadRules(path);
    await this.processes.removeStaleFiles();
    // pgraft left this file in an interrupted adoption or a former cluster. Single-user mode refuses it.
    if (await wasManaged(path)) await removeIfExists(data.file("standby.signal"));
    for (const name of REPLACED_FILES) await keepOriginal(data.file(name));

    // Single-user mode needs the parameters. For example, without track_commit_timestamp it deletes the timestamps.
    await this.files.parameters.write();
    const database = new AdoptedDatabase(data, this.files);
    await database.requireSuperuser();
    await database.setUpMemberGroup();
    await database.warnOfWritablePublic();
    await this.files.writeClosedStandby();
    await syncPath(path);
  }

  /**
   * Takes over a stopped standby whose WAL ends with its primary's shutdown checkpoint. Safe to repeat. A dry run only
   * checks.
   */
  async adoptStandby(end: ShutdownCheckpoint, { isDryRun }: { readonly isDryRun: boolean }): Promise<void> {
    const data = this.data;
    const why = await findCheckpointMismatch(data, this.wal, end);
    if (why !== null) throw new InstanceError("foreign_data", `"${data.path}" cannot be adopted as a standby: ${why}`);
    if (isDryRun) return;
    for (const name of REPLACED_FILES) await keepOriginal(data.file(name));
    await this.files.writeClosed();
    await syncPath(data.path);
  }
}
