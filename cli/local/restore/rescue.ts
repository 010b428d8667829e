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
  database: valueOption(textType("DATABASE"), "Restore only this database, which needs less room"),
  dir: valueOption(textType("DIRECTORY"), "Where the copy is kept; by default scratch_dir in [backup]"),
  ...CTL_OPTIONS,
  ...RESTORE_OPTIONS,
};

const ABOUT_INSTANCE = "Run it on a data member's machine that has room for a second copy. " +
  "The copy has only a socket, and Ctrl-C removes it. pgraft restore bootstraps a new cluster instead.";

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
      "This command works on this machine's node, and prints text: leave out --api, PGRAFT_API, --cluster and --output",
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
    "The past state is opened read-only, and the cluster is not changed. Copy back with pg_dump.",
    ABOUT_INSTANCE,
  ],
  examples: {
    "pgraft ctl backup restore --before-drop orders": "See all databases just before the DROP TABLE",
    "pgraft ctl backup restore --time 14:05:30 --database shop": "See one database as it was before a wrong UPDATE",
    "pgraft ctl backup restore before-migration": "See all databases as of that backup",
  },
  options: {
    time: valueOption(
      RECOVERY_TARGET_TYPE,
      `The state: ${RECOVERY_TARGET_TYPE.allowed}; without a zone, this machine's applies`,
    ),
    beforeDrop: valueOption(TABLE_TYPE, "The state just before the last commit that dropped this table"),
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
