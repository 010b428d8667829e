/**
 * `ctl rescue` and `ctl backup open`: restore a past state into a temporary, read-only instance on this machine.
 *
 * The local node is asked which archive belongs to the cluster, but the restore also works while that node is down.
 *
 * @module
 */
import { resolve } from "node:path";
import { nullIf, parseLsn, pollUntil, resetPriority, systemClock } from "../../../base/mod.ts";
import type { RestoreTarget } from "../../../pg/backup/archive/mod.ts";
import type { RestoreChoice } from "../../../server/backup/repository/find_plan.ts";
import type { TableName } from "../../../server/backup/restore/temporary_instance.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { CtlClient } from "../../ctl/client.ts";
import { CTL_OPTIONS } from "../../ctl/options.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "../../framework/command.ts";
import { CommandFailure, usageFailure } from "../../framework/failure.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../../framework/interrupt.ts";
import { requiredArgument, valueOption, type Values } from "../../framework/options.ts";
import { ProgressPrinter } from "../../framework/progress.ts";
import { textType } from "../../framework/value_types.ts";
import { loadLocalConfig } from "../load_config.ts";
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

const UPLOAD_SLACK_MS = 5000;
const UPLOAD_POLL_MS = 250;

/** Returns null if the node is down or refuses the request. */
function fetchBackups(client: CtlClient): Promise<BackupsJson | null> {
  return client.call("GET /v1/backups").catch(nullIf(CommandFailure));
}

/** Waits for the next WAL upload if the target may lie in it, as when a table was dropped a moment ago. */
async function waitForUpload(
  client: CtlClient,
  to: RestoreTarget,
  intervalMs: number,
  signal: AbortSignal,
  print: (text: string) => void,
): Promise<void> {
  const wantedMs = Math.min(Date.now(), to.kind === "time" ? to.atMs : Infinity);
  const isArchived = await pollUntil(async () => {
    const response = await fetchBackups(client);
    const isBackup = to.kind === "name" && response?.backups.some(({ id, name }) => [id, name].includes(to.name));
    if (isBackup || (response?.archive?.archived_at_ms ?? Infinity) >= wantedMs) return true;
    print("Waiting for the latest commits to be archived");
    return null;
  }, { clock: systemClock(), timeoutMs: intervalMs + UPLOAD_SLACK_MS, everyMs: UPLOAD_POLL_MS, signal });
  signal.throwIfAborted();
  if (!isArchived) print("Warning: the archive is behind, so the latest commits are not searched or restored");
}

/**
 * Identifies this cluster's archive, because a clone of the cluster may write to the same repository. If the node does
 * not respond, the result is empty, and all archives are searched.
 */
async function findClusterArchive(client: CtlClient, { to }: RescueRequest): Promise<Partial<RestoreChoice>> {
  const response = await fetchBackups(client);
  if (response === null) return {};

  const former = to.kind === "time" ? response.former_archives.findLast((archive) => covers(archive, to.atMs)) : null;
  const archive = former ?? response.archive;
  if (!archive) return {};

  const backups = former?.backups ?? response.backups;
  const known = {
    archive: archive.id,
    lsn: parseLsn(archive.lsn) ?? 0,
    atMs: archive.archived_at_ms ?? 0,
    damaged: backups.filter(({ damage }) => damage !== null).map(({ id }) => id),
  };
  // A time before the first backup may be in the archive from which this cluster was restored.
  const isEarlier = to.kind === "time" && backups.every(({ ended_at_ms }) => to.atMs < ended_at_ms);
  return isEarlier ? { known } : { known, archive: archive.id };
}

/** Whether a former archive can restore a point in time. */
function covers(archive: BackupsJson["former_archives"][number], atMs: number): boolean {
  return atMs <= archive.archived_at_ms && archive.backups.some(({ ended_at_ms }) => ended_at_ms <= atMs);
}

async function rescue(request: RescueRequest, context: CliContext): Outcome {
  const { api, cluster, clusterName, config: file, json, output, timeout, dir, archive } = request;
  if (api.length > 0 || cluster !== null || json || output !== null) {
    throw usageFailure(
      "This command works on this machine's node, and prints text: leave out --api, PGRAFT_API, --cluster and --output",
    );
  }

  const { io } = context;
  const directory = dir === null ? null : resolve(dir);
  const config = await loadLocalConfig(context, file === null ? [] : ["--config", file], { createsDirectories: true });
  // A restore must not run at a higher CPU priority than PostgreSQL.
  resetPriority();

  const server = await import("../../../server/mod.ts");
  using signal = listenForInterrupt(io, TERMINAL_SIGNALS);
  const progress = new ProgressPrinter(io);
  return await progress.follow("Nothing was restored", signal, async () => {
    using client = new CtlClient({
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
      ...await findClusterArchive(client, request),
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

export const RESCUE_COMMANDS: readonly CliCommand[] = [
  defineCommand({
    path: "ctl backup open",
    aliases: ["ctl backup restore"],
    summary: "Open a backup read-only beside the cluster",
    about: [ABOUT_INSTANCE],
    examples: { "pgraft ctl backup open before-migration": "See the database as that backup has it" },
    options: RESCUE_OPTIONS,
    args: { backup: requiredArgument(textType("BACKUP"), "Its ID or name") },
    run: ({ options, args }, context) =>
      rescue({ ...options, to: { kind: "name", name: args.backup }, beforeDrop: null }, context),
  }),
  defineCommand({
    path: "ctl rescue",
    heading: "Operate",
    summary: "Open a past second beside the cluster, to get a table back",
    about: [
      "The past state is opened read-only, and the cluster is not changed. Copy back with pg_dump.",
      ABOUT_INSTANCE,
    ],
    examples: {
      "pgraft ctl rescue --before-drop orders": "See all databases just before the DROP TABLE",
      "pgraft ctl rescue --time 14:05:30 --database shop": "See one database as it was before a wrong UPDATE",
    },
    options: {
      time: valueOption(
        RECOVERY_TARGET_TYPE,
        `The state: ${RECOVERY_TARGET_TYPE.allowed}; without a zone, this machine's applies`,
      ),
      beforeDrop: valueOption(TABLE_TYPE, "The state just before the last commit that dropped this table"),
      ...RESCUE_OPTIONS,
    },
    run: ({ options: { time, ...options } }, context) => {
      if ((time === null) === (options.beforeDrop === null)) throw usageFailure("Give either --time or --before-drop");
      return rescue({ ...options, to: time?.(context.io.now()) ?? { kind: "latest" } }, context);
    },
  }),
];
