/**
 * `ctl backup restore`: restores a past state into a temporary, read-only instance on this machine.
 *
 * @module
 */
import { resolve } from "node:path";
import { resetPriority } from "../../../base/mod.ts";
import type { RestoreTarget } from "../../../pg/backup/archive/mod.ts";
import type { TableName } from "../../../server/backup/restore/restored_catalog.ts";
import { CtlClient } from "../../ctl/client.ts";
import { CTL_OPTIONS } from "../../ctl/options.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../../framework/interrupt.ts";
import { optionalArgument, valueOption, type Values } from "../../framework/options.ts";
import { ProgressPrinter } from "../../framework/progress.ts";
import { textType } from "../../framework/value_types.ts";
import { loadLocalConfig } from "../load_config.ts";
import { findClusterArchive, waitForUpload } from "./cluster_archive.ts";
import { RECOVERY_TARGET_TYPE, RESTORE_OPTIONS } from "./options.ts";
import { previewText } from "./restore.ts";
import { TABLE_TYPE } from "./table_name.ts";

const RESCUE_OPTIONS = {
  database: valueOption(textType("DATABASE"), "Restore only this database, to save disk space"),
  dir: valueOption(
    textType("DIRECTORY"),
    "Directory for the temporary instance; defaults to the setting backup.scratch_dir",
  ),
  ...CTL_OPTIONS,
  ...RESTORE_OPTIONS,
};

const ABOUT_INSTANCE = "Run it on a database node with enough disk space for a second data directory. The temporary " +
  "instance listens only on a Unix socket, and is deleted when you press Ctrl-C. " +
  "To create a new cluster from a backup, use pgraft restore instead.";

interface RescueRequest extends Values<typeof RESCUE_OPTIONS> {
  readonly to: RestoreTarget;
  readonly beforeDrop: TableName | null;
}

/** Rejects the options that this command inherits from `ctl`, but cannot support. */
function rejectUnsupportedOptions({ api, cluster, json, output }: RescueRequest): void {
  const selectsOtherNode = api.length > 0 || cluster !== null;
  const selectsFormat = json || output !== null;
  if (selectsOtherNode || selectsFormat) {
    throw usageFailure(
      "This command supports only the local node and text output. " +
        "Remove --api, PGRAFT_API, --cluster, --json and --output",
    );
  }
}

/** Restores the requested state, and serves it until Ctrl-C. */
async function rescue(request: RescueRequest, context: CliContext): Outcome {
  rejectUnsupportedOptions(request);
  const { clusterName, config: configFile, timeout, dir, archive } = request;
  const { io } = context;
  const directory = dir === null ? null : resolve(dir);
  const configFlags = configFile === null ? [] : ["--config", configFile];
  const config = await loadLocalConfig(context, configFlags, { createsDirectories: true });
  // A restore must not run at a higher CPU priority than PostgreSQL.
  resetPriority();

  const server = await import("../../../server/mod.ts");
  using signal = listenForInterrupt(io, TERMINAL_SIGNALS);
  const progress = new ProgressPrinter(io);
  return await progress.run("Nothing was restored", signal, async () => {
    using client = new CtlClient({
      clock: io.clock,
      addresses: [{ socket: config.api.socket }],
      token: null,
      clusterName,
      tls: {},
      timeoutMs: timeout,
      shortTimeoutMs: timeout,
      signal,
      onRetry: (why) => Promise.resolve(progress.print(`${why}; retrying`)),
    });
    await waitForUpload(client, request.to, config.backup.uploadIntervalMs, signal, progress.print);

    const options = {
      ...request,
      ...await findClusterArchive(client, request.to),
      dir: directory,
      isDryRun: request.dryRun,
      signal,
      onProgress: progress.print,
    };
    // An explicit --archive overrides the node's choice.
    if (archive !== null) options.archive = archive;
    await server.previewRestore(config, options, (open) => progress.printResult(previewText(open)));
  });
}

export const BACKUP_RESTORE_COMMAND: CliCommand = defineCommand({
  path: "ctl backup restore",
  summary: "Restore to a point in time in a temporary instance",
  about: [
    "Use this command to recover dropped or modified data while the cluster keeps running. " +
    "The temporary instance is read-only, and the cluster is not changed. Copy the data back with pg_dump.",
    ABOUT_INSTANCE,
  ],
  examples: {
    "pgraft ctl backup restore --before-drop orders": "Restore all databases to just before the table was dropped",
    "pgraft ctl backup restore --time 14:05:30 --database shop":
      "Restore one database to a time before an accidental UPDATE",
    "pgraft ctl backup restore before-migration": "Restore all databases from a named backup",
  },
  options: {
    time: valueOption(
      RECOVERY_TARGET_TYPE,
      `Recovery target: ${RECOVERY_TARGET_TYPE.allowed}; times default to the local time zone`,
    ),
    beforeDrop: valueOption(TABLE_TYPE, "Restore to just before this table was last dropped"),
    ...RESCUE_OPTIONS,
  },
  args: { backup: optionalArgument(textType("BACKUP"), "The ID or name of a base backup") },
  run: ({ options: { time, ...options }, args: { backup } }, context) => {
    const targets = [backup, time, options.beforeDrop].filter((target) => target !== null);
    if (targets.length !== 1) throw usageFailure("Specify exactly one of BACKUP, --time and --before-drop");
    if (backup !== null) return rescue({ ...options, to: { kind: "name", name: backup } }, context);

    // With --before-drop, the drop is searched for in all WAL up to the latest.
    const to: RestoreTarget = time === null ? { kind: "latest" } : time(context.io.now());
    return rescue({ ...options, to }, context);
  },
});
