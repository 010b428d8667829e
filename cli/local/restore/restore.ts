/**
 * `pgraft restore`: point-in-time recovery, either into the first node of a new cluster or, with `--preview`, into a
 * temporary instance.
 *
 * @module
 */
import { quoteShellWord, resetPriority } from "../../../base/mod.ts";
import type { NamedSecrets } from "../../../server/backup/restore/named_secrets.ts";
import type { OpenPreview } from "../../../server/backup/restore/preview.ts";
import type { RestoreOptions } from "../../../server/backup/restore/preparation.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "../../framework/command.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../../framework/interrupt.ts";
import { flagOption, requiredOption, valueOption, type Values } from "../../framework/options.ts";
import { ProgressPrinter } from "../../framework/progress.ts";
import { DIRECTORY_TYPE, textType } from "../../framework/value_types.ts";
import { loadLocalConfig } from "../load_config.ts";
import { NODE_ARGUMENTS } from "../node_flags.ts";
import { MACHINE_TYPE } from "../setup/questions.ts";
import { RECOVERY_TARGET_TYPE, type RecoveryTarget, RESTORE_OPTIONS } from "./options.ts";
import { resolveSecretFlags, withRepositoryFlag } from "./repository_flags.ts";
import type { NodeRequest } from "./restore_node.ts";

const WHEN_OPTION = requiredOption(
  RECOVERY_TARGET_TYPE,
  `Recovery target: ${RECOVERY_TARGET_TYPE.allowed}; times default to the local time zone`,
);

interface RestoreRequest extends Values<typeof RESTORE_OPTIONS>, NodeRequest {
  readonly to: RecoveryTarget;
  readonly preview: boolean;
  /** Restores on this node even if it is not the member with the lowest ID. */
  readonly here: boolean;
}

/** Tells the user how to connect to a temporary instance. */
export function previewText({ text, socketDir, port, superuser, database, table }: OpenPreview): string {
  const login = `-h ${socketDir} -p ${port} -U ${superuser}`;
  // psql and pg_dump could read an unusual name as an option or a connection string.
  const databaseWord = database !== null && /^\w[\w.-]*$/.test(database) ? database : "DATABASE";
  return [
    text,
    "The temporary instance is accepting read-only connections until you press Ctrl-C. " +
    "Connect as root or as the node's OS user:",
    `  psql ${login} ${databaseWord}`,
    `  pg_dump ${login} -t ${quoteShellWord(table ?? "TABLE")} ${databaseWord}`,
  ].join("\n");
}

/** Restores into a temporary instance, and serves it until Ctrl-C. */
async function servePreview(
  config: NodeConfig,
  secrets: NamedSecrets,
  options: RestoreOptions,
  progress: ProgressPrinter,
): Promise<void> {
  const { previewRestore, withNamedSecrets } = await import("../../../server/mod.ts");
  const onOpen = (preview: OpenPreview): Promise<void> => progress.printResult(previewText(preview));
  // A restore must not run at a higher CPU priority than PostgreSQL.
  resetPriority();
  await withNamedSecrets(
    config,
    secrets,
    config.node.dataDir,
    (configWithSecrets) => previewRestore(configWithSecrets, options, onOpen),
  );
}

async function restore(request: RestoreRequest, context: CliContext): Outcome {
  const { io } = context;
  const { readNamedSecrets } = await import("../../../server/mod.ts");
  const { restoreNode } = await import("./restore_node.ts");
  using signal = listenForInterrupt(io, TERMINAL_SIGNALS);
  const progress = new ProgressPrinter(io);
  const options: RestoreOptions = {
    to: request.to(io.now()),
    archive: request.archive,
    from: request.from,
    timeline: request.timeline,
    allowShort: request.allowShort,
    oldKeys: request.oldKeys,
    unverified: request.unverified,
    isHere: request.here,
    isDryRun: request.dryRun,
    signal,
    onProgress: progress.print,
  };

  return await progress.run("Nothing was restored", signal, async () => {
    const { settings, paths } = resolveSecretFlags(request.settings);
    // Read the key and credentials files now: they may be readable only by root, and loading the configuration drops
    // root privileges.
    const secrets = await readNamedSecrets(paths);

    if (request.preview) {
      const config = await loadLocalConfig(context, settings, { createsDirectories: true });
      await servePreview(config, secrets, options, progress);
    } else {
      await progress.printResult(await restoreNode({ ...request, settings }, secrets, options, context));
    }
  });
}

export const RESTORE_COMMAND: CliCommand = defineCommand({
  path: "restore",
  summary: "Create a cluster from a backup (point-in-time recovery). Use it when all nodes are lost; " +
    "to recover a table in a running cluster, use pgraft ctl backup restore",
  about: [
    "If the quorum is lost but a node still has its data, use pgraft recover instead. " +
    "To extract a backup for standalone PostgreSQL, use pgraft archive export.",
    "On a new host, the command sets up a node like pgraft init, and prints the join commands for the other nodes. " +
    "If the nodes are already configured, run it on the node with the lowest ID, or on all nodes. " +
    "Existing data is never overwritten. See docs/runbooks/point-in-time-recovery.md.",
  ],
  examples: {
    "pgraft restore --repository s3://backups/shop --to latest --backup-key-file backup_keys":
      "Restore to the end of the WAL archive",
    "pgraft restore --to 14:05:30 --preview":
      "Inspect a point in time in a temporary instance while the cluster keeps running",
  },
  options: {
    to: WHEN_OPTION,
    repository: valueOption(textType("REPOSITORY"), "Backup repository; defaults to the setting backup.repository"),
    here: flagOption(
      "Restore on this node even if it is not the default (the lowest node ID); " +
        "never use on two nodes, which would create two clusters",
    ),
    address: valueOption(MACHINE_TYPE, "On a new host: the address that other nodes and clients connect to"),
    dir: valueOption(
      DIRECTORY_TYPE,
      "Directory for the node's files, instead of /etc/pgraft and /var/lib/pgraft",
    ),
    ifEmpty: flagOption(
      "For startup scripts: do nothing if this node has data, and wait if another node performs the restore",
    ),
    preview: flagOption("Run a temporary read-only instance until Ctrl-C instead of creating a cluster"),
    ...RESTORE_OPTIONS,
  },
  ...NODE_ARGUMENTS,
  run: ({ options, args }, context) =>
    restore({
      ...options,
      settings: withRepositoryFlag(args.settings, options.repository),
    }, context),
});
