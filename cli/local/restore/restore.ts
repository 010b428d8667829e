/**
 * `pgraft restore`: point-in-time recovery, either into the first node of a new cluster or, with `--preview`, into a
 * temporary instance.
 *
 * @module
 */
import { resetPriority } from "../../../base/mod.ts";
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
  `The state: ${RECOVERY_TARGET_TYPE.allowed}; without a zone, this machine's applies`,
);

interface RestoreRequest extends Values<typeof RESTORE_OPTIONS>, NodeRequest {
  readonly to: RecoveryTarget;
  readonly preview: boolean;
  /** Restores on this node even if it is not the member with the lowest ID. */
  readonly here: boolean;
}

/** Tells the user how to connect to a temporary instance. */
export function previewText({ text, socketDir, port, superuser }: OpenPreview): string {
  const login = `-h ${socketDir} -p ${port} -U ${superuser}`;
  return [
    text,
    "It is open for reading until Ctrl-C. As root or as the node's user:",
    `  psql ${login} DATABASE`,
    `  pg_dump ${login} -t TABLE DATABASE`,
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
    "On an empty machine it sets a node up as pgraft init does, and prints the lines with which the others join. " +
    "On nodes that have their configuration, run it on the member with the lowest ID or on all. " +
    "It overwrites nothing. docs/runbooks/point-in-time-recovery.md has the steps.",
  ],
  examples: {
    "pgraft restore --repository s3://backups/shop --to latest --backup-key-file backup_keys":
      "Restore all that the archive has",
    "pgraft restore --to 14:05:30 --preview": "Look at that second beside the running cluster",
  },
  options: {
    to: WHEN_OPTION,
    repository: valueOption(textType("REPOSITORY"), "Where the backups are; by default repository in [backup]"),
    here: flagOption("Restore on this node, whatever its ID; never on two, which would make two clusters"),
    address: valueOption(MACHINE_TYPE, "On an empty machine: where other nodes and clients reach it"),
    dir: valueOption(
      DIRECTORY_TYPE,
      "Keep the node there, not in /etc/pgraft and /var/lib/pgraft",
    ),
    ifEmpty: flagOption(
      "Before each start, as in the image: leave a node with data alone, and wait for the one that restores",
    ),
    preview: flagOption("Open the state read-only until Ctrl-C, and found nothing"),
    ...RESTORE_OPTIONS,
  },
  ...NODE_ARGUMENTS,
  run: ({ options, args }, context) =>
    restore({
      ...options,
      settings: withRepositoryFlag(args.settings, options.repository),
    }, context),
});
