import { parseDurationMs, parseLsn, parseTimestamp, resetPriority, type ValueType } from "../../base/mod.ts";
import type { OpenPreview } from "../../server/backup/restore/preview.ts";
import type { RestoreOptions } from "../../server/backup/restore/restore.ts";
import { timeOfDay } from "../ctl/cluster/start_time.ts";
import { CONFIRM_OPTIONS } from "../ctl/options.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "../framework/command.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../framework/interrupt.ts";
import { flagOption, requiredOption, valueOption, type Values } from "../framework/options.ts";
import { ProgressPrinter } from "../framework/progress.ts";
import { FILE_TYPE, textType, valueType, wholeNumberType } from "../framework/value_types.ts";
import { MACHINE_TYPE } from "./init.ts";
import { loadLocalConfig, NODE_ARGUMENTS, resolveSecretFlags } from "./node_flags.ts";
import { type NodeRequest, restoreNode } from "./restore_node.ts";

export const SHARED_OPTIONS = {
  archive: valueOption(textType("ID"), "Which archive to use, if the repository has several"),
  from: valueOption(textType("BACKUP"), "Begin with this backup, if a newer one is damaged"),
  timeline: valueOption(wholeNumberType("N", 1), "Follow this timeline, which a failover has abandoned"),
  allowShort: flagOption("With latest, stop at a hole or a damaged object instead of failing"),
  oldKeys: flagOption("Trust objects with a replaced key, which whoever knew it could forge"),
  unverified: flagOption(
    "Trust an unencrypted archive without its key; whoever could write to it can then run programs here",
  ),
  dryRun: CONFIRM_OPTIONS.dryRun,
};

/** A state to restore. */
export const WANTED_STATE_TYPE: ValueType<WantedState> = valueType(
  "WHEN",
  'a time such as 14:05:30, "10min ago" or 2027-01-31T14:05:30Z, an LSN, the name of a backup or restore point, or latest',
  parseWantedState,
);

const WHEN_OPTION = requiredOption(
  WANTED_STATE_TYPE,
  `The state: ${WANTED_STATE_TYPE.allowed}; without a zone, this machine's applies`,
);

interface RestoreRequest extends Values<typeof SHARED_OPTIONS>, NodeRequest {
  readonly to: WantedState;
  readonly preview: boolean;
  readonly here: boolean;
}

export function previewText({ text, socketDir, port, superuser }: OpenPreview): string {
  const login = `-h ${socketDir} -p ${port} -U ${superuser}`;
  return [
    text,
    "It is open for reading until Ctrl-C. As root or as the node's user:",
    `  psql ${login} DATABASE`,
    `  pg_dump ${login} -t TABLE DATABASE`,
  ].join("\n");
}

async function restore(
  { to, archive, from, timeline, allowShort, oldKeys, unverified, dryRun, preview, here, ...node }: RestoreRequest,
  context: CliContext,
): Outcome {
  const { io } = context;
  const server = await import("../../server/mod.ts");
  using signal = listenForInterrupt(io, TERMINAL_SIGNALS);
  const progress = new ProgressPrinter(io);
  const options = {
    to: to(io.now()),
    archive,
    from,
    timeline,
    allowShort,
    oldKeys,
    unverified,
    isHere: here,
    isDryRun: dryRun,
    signal,
    onProgress: progress.print,
  };
  return await progress.follow("Nothing was restored", signal, async () => {
    const { settings, paths } = resolveSecretFlags(node.settings);
    const secrets = await server.readNamedSecrets(paths);
    if (preview) {
      const config = await loadLocalConfig(context, settings, { makesDirectories: true });
      // A restore must not run at a higher CPU priority than PostgreSQL.
      resetPriority();
      await server.withNamedSecrets(
        config,
        secrets,
        config.node.dataDir,
        (config) => server.previewRestore(config, options, (open) => progress.printResult(previewText(open))),
      );
    } else await progress.printResult(await restoreNode({ ...node, settings }, secrets, options, context));
  });
}

export const RESTORE_COMMAND: CliCommand = defineCommand({
  path: "restore",
  summary: "Found a new cluster from a backup, at any second of its archive",
  about: [
    "On an empty machine it sets a node up as pgraft init does, and prints the lines with which the others join. " +
    "On nodes that have their configuration, run it on the member with the lowest ID or on all. " +
    "It overwrites nothing. docs/disasters/restore.md has the steps.",
  ],
  examples: {
    "pgraft restore --target s3://backups/shop --to latest --backup-key-file backup_keys":
      "Restore all that the archive has",
    "pgraft restore --to 14:05:30 --preview": "Look at that second beside the running cluster",
  },
  options: {
    to: WHEN_OPTION,
    target: valueOption(textType("TARGET"), "Where the backups are; by default target in [backup]"),
    here: flagOption("Restore on this node, whatever its ID; never on two, which would make two clusters"),
    address: valueOption(MACHINE_TYPE, "On an empty machine: where other nodes and clients reach it"),
    dir: valueOption(
      { ...FILE_TYPE, placeholder: "DIRECTORY" },
      "Keep the node there, not in /etc/pgraft and /var/lib/pgraft",
    ),
    ifEmpty: flagOption(
      "Before each start, as in the image: leave a node with data alone, and wait for the one that restores",
    ),
    preview: flagOption("Open the state read-only until Ctrl-C, and found nothing"),
    ...SHARED_OPTIONS,
  },
  ...NODE_ARGUMENTS,
  run: ({ options, args }, context) =>
    restore({
      ...options,
      settings: [...args.settings, ...options.target === null ? [] : [`--backup-target=${options.target}`]],
    }, context),
});

/** Resolves to the restore target, given the current time. */
type WantedState = (now: Date) => RestoreOptions["to"];

function parseWantedState(text: string): WantedState | null {
  if (text === "latest") return () => ({ kind: "latest" });
  const lsn = parseLsn(text);
  if (lsn !== null) return () => ({ kind: "lsn", lsn });
  const atMs = parseTimestamp(text);
  if (atMs !== null) return () => ({ kind: "time", atMs });
  const agoMs = parseDurationMs(/^(.*[a-z]) ago$/.exec(text)?.[1] ?? "", { unit: "s" });
  if (agoMs !== null) return (now) => ({ kind: "time", atMs: now.getTime() - agoMs });
  if (/^([01]?\d|2[0-3])(:[0-5]\d){1,2}$/.test(text)) {
    return (now) => ({ kind: "time", atMs: timeOfDay(now, text, "previous") });
  }
  // Reject a mistyped time, which would otherwise be taken for a name and searched for in all WAL.
  return /^$|^\d{4}-\d|^\d+:| ago$/.test(text) ? null : () => ({ kind: "name", name: text });
}
