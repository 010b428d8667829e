/**
 * `pgraft archive`: access to a backup repository, without a cluster. It produces stock PostgreSQL files,
 * so that a backup stays usable without pgraft.
 *
 * A repository holds one or more archives, each with the base backups and WAL of one cluster.
 *
 * Each command imports the server before `loadArchiveSource` drops root: when run from source, the npm packages are in
 * a cache that only root can read.
 *
 * @module
 */
import { resolve } from "node:path";
import { systemClock, type ValueType } from "../../../base/mod.ts";
import { CONFIRM_OPTIONS } from "../../ctl/options.ts";
import { formatData } from "../../ctl/output.ts";
import { type CliCommand, defineCommand, type SettingFlags } from "../../framework/command.ts";
import { EXIT } from "../../framework/failure.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../../framework/interrupt.ts";
import { flagOption, listOption, requiredArgument, restArguments, valueOption } from "../../framework/options.ts";
import { ProgressPrinter } from "../../framework/progress.ts";
import { confirmAction } from "../../framework/prompt.ts";
import { createPaint, escapeLines } from "../../framework/text.ts";
import { textType, valueType } from "../../framework/value_types.ts";
import { NODE_FLAGS } from "../node_flags.ts";
import { formatArchives } from "./archive_listing.ts";
import { loadArchiveSource } from "./archive_source.ts";
import { RECOVERY_TARGET_TYPE, RESTORE_OPTIONS } from "./options.ts";

/**
 * To PostgreSQL, an exit code of `restore_command` up to 125 means the end of the archive; a higher one is fatal.
 */
const WAL_GET_EXIT = { noSuchFile: 1, abort: 255 };

const REPOSITORY_OPTIONS = {
  repository: valueOption(textType("REPOSITORY"), "Backup repository; defaults to the setting backup.repository"),
  archive: valueOption(textType("ID"), "Archive to use if the repository contains more than one"),
  oldKeys: RESTORE_OPTIONS.oldKeys,
  unverified: RESTORE_OPTIONS.unverified,
};
const SETTINGS_ARGUMENT = restArguments("SETTING", "Backup settings as flags, after the other arguments");
const BACKUP_FLAGS: SettingFlags = {
  names: NODE_FLAGS.names.filter((name) => /^--(?:backup-.*|config|set|node-data-dir)$/.test(name)),
  help: () =>
    [
      "Settings:",
      "  See [backup] in pgraft serve --help. Examples: --backup-key-file, --backup-s3-endpoint.",
      "  Environment variables and the node's configuration file are also read.",
    ].join("\n"),
};

const WAL_NAME_TYPE = valueType(
  "NAME",
  "the name of a WAL segment or history file, such as 000000020000000000000003",
  (text) => /^[0-9A-F]{8}(?:[0-9A-F]{16}|\.history)$/.test(text) ? text : null,
);
const MAPPING_TYPE = valueType("OLD=NEW", "two absolute paths separated by =", (text) => {
  const [, from, to] = /^(\/[^=]*)=(\/.*)$/.exec(text) ?? [];
  return from && to ? [resolve(from), resolve(to)] as const : null;
});

/** A path argument. It may not start with a hyphen, because the flags of settings arrive as arguments too. */
function pathType(placeholder: string): ValueType<string> {
  return valueType(
    placeholder,
    "a path, placed before any settings",
    (text) => /^[^-]/.test(text) ? resolve(text) : null,
    "files",
  );
}

export const ARCHIVE_COMMANDS: readonly CliCommand[] = [
  {
    path: "archive",
    summary: "List, export or delete backups. Use it to read a backup repository without a cluster",
    about: [
      "Use these commands to inspect backups, or to extract them for standalone PostgreSQL. " +
      "To create a pgraft cluster from a backup, use pgraft restore instead.",
      "They require only the backup repository and the backup key, and only delete modifies it. No cluster, " +
      "configuration file or PostgreSQL installation is required. " +
      "On a host with a node, they use its settings and key, and switch from root to its OS user.",
    ],
    examples: {
      "pgraft archive list --repository /mnt/shop --backup-key-file /safe/backup_keys":
        "List the contents of a backup repository",
    },
  },
  defineCommand({
    path: "archive list",
    summary: "List the archives in a repository, with their base backups and recovery windows",
    about: ["If an archive cannot be read, the command lists the others and exits with an error."],
    examples: { "pgraft archive list --repository s3://backups/shop --json": "List the archives as JSON" },
    options: { ...REPOSITORY_OPTIONS, json: flagOption("Print JSON", { short: "j" }) },
    args: { settings: SETTINGS_ARGUMENT },
    settingFlags: BACKUP_FLAGS,
    run: async ({ options, args }, context) => {
      const { io } = context;
      const { listRepository } = await import("../../../server/mod.ts");
      const source = await loadArchiveSource(context, args.settings, options.repository);
      const archives = await listRepository(source, options);

      if (options.json) await io.out(await formatData("json", { archives }));
      else await io.out(formatArchives(archives, createPaint(io.color)));
      return archives.every(({ is_readable }) => is_readable) ? EXIT.ok : EXIT.failure;
    },
  }),
  defineCommand({
    path: "archive delete",
    summary: "Delete an old archive with all of its backups and WAL",
    about: [
      "The command first names the archive's kept backups and recovery windows, and asks for confirmation. It then " +
      "watches the archive for 90 s, and fails if a cluster writes to it. It also fails unless another archive in " +
      "the repository has a restorable backup. If it is interrupted, run it again.",
    ],
    examples: {
      "pgraft archive delete 20270101-051958-4c102402 --dry-run": "Show what an archive's deletion would remove",
    },
    options: {
      repository: REPOSITORY_OPTIONS.repository,
      oldKeys: RESTORE_OPTIONS.oldKeys,
      unverified: RESTORE_OPTIONS.unverified,
      ...CONFIRM_OPTIONS,
    },
    args: {
      archive: requiredArgument(textType("ID"), "The archive, as pgraft archive list shows it"),
      settings: SETTINGS_ARGUMENT,
    },
    settingFlags: BACKUP_FLAGS,
    run: async ({ options, args: { archive, settings } }, context) => {
      const { io } = context;
      const { deleteArchive } = await import("../../../server/mod.ts");
      const source = await loadArchiveSource(context, settings, options.repository);
      const progress = new ProgressPrinter(io);
      const isDeleted = await deleteArchive(source, {
        ...options,
        archive,
        clock: systemClock(),
        onProgress: progress.print,
        confirm: async (lines) => {
          if (options.yes || options.dryRun) await io.out(`${escapeLines(lines.join("\n"))}\n`);
          else await confirmAction(io, lines);
          return !options.dryRun;
        },
      });
      await progress.printResult(isDeleted ? `Deleted archive ${archive}` : "Dry run: nothing was deleted");
    },
  }),
  defineCommand({
    path: "archive export",
    summary: "Export a backup as a standard PostgreSQL data directory",
    about: [
      "Incremental backups are merged. The directory includes the WAL required for consistency, and a " +
      "backup_manifest for pg_verifybackup. " +
      "With --to, it includes all WAL up to the recovery target, which PostgreSQL replays at its first start.",
    ],
    examples: {
      "pgraft archive export /srv/copy": "Export the latest backup",
      "pgraft archive export /srv/copy --to 14:05:30": "Export a backup with the WAL for point-in-time recovery",
    },
    options: {
      ...RESTORE_OPTIONS,
      ...REPOSITORY_OPTIONS,
      from: valueOption(textType("BACKUP"), "ID or name of the base backup; defaults to the latest suitable one"),
      to: valueOption(RECOVERY_TARGET_TYPE, `Include WAL up to this recovery target: ${RECOVERY_TARGET_TYPE.allowed}`),
      tablespaceMapping: listOption(MAPPING_TYPE, "Relocate the tablespace in directory OLD to NEW", {
        short: "T",
        fallback: "defaults to the original location",
      }),
    },
    args: { directory: requiredArgument(pathType("DIR"), "A new or empty directory"), settings: SETTINGS_ARGUMENT },
    settingFlags: BACKUP_FLAGS,
    run: async ({ options, args }, context) => {
      const { io } = context;
      const { exportFromRepository } = await import("../../../server/mod.ts");
      using signal = listenForInterrupt(io, TERMINAL_SIGNALS);
      const source = await loadArchiveSource(context, args.settings, options.repository, signal);
      const progress = new ProgressPrinter(io);
      return await progress.run("Nothing was exported", signal, async () => {
        const lines = await exportFromRepository(source, {
          ...options,
          to: options.to?.(io.now()) ?? null,
          directory: args.directory,
          tablespaces: new Map(options.tablespaceMapping),
          isDryRun: options.dryRun,
          onProgress: progress.print,
        });
        await progress.printResult(...lines);
      });
    },
  }),
  defineCommand({
    path: "archive wal-get",
    summary: "Fetch a WAL segment or timeline history file, for restore_command or pg_waldump",
    about: [
      `A partial last segment is padded with zeros. The exit code is ${WAL_GET_EXIT.noSuchFile} if the file does not ` +
      `exist, which PostgreSQL treats as the end of the archive. It is ${WAL_GET_EXIT.abort} for any other error, ` +
      "such as corruption, missing WAL, a wrong key or an unreachable repository, so that PostgreSQL aborts " +
      "recovery instead of starting with incomplete data.",
    ],
    examples: {
      "pgraft archive wal-get 000000020000000000000003 000000020000000000000003": "Fetch a segment for pg_waldump",
    },
    options: REPOSITORY_OPTIONS,
    args: {
      name: requiredArgument(WAL_NAME_TYPE, "WAL file name; %f in restore_command"),
      path: requiredArgument(pathType("PATH"), "Destination path; %p in restore_command"),
      settings: SETTINGS_ARGUMENT,
    },
    settingFlags: BACKUP_FLAGS,
    failureCode: WAL_GET_EXIT.abort,
    run: async ({ options, args: { name, path, settings } }, context) => {
      const { readWalFile } = await import("../../../server/mod.ts");
      const source = await loadArchiveSource(context, settings, options.repository);
      const bytes = await readWalFile(source, options, name);
      if (bytes === null) {
        await context.io.err(`pgraft: File ${name} does not exist in the WAL archive\n`);
        return WAL_GET_EXIT.noSuchFile;
      }
      await Deno.writeFile(path, bytes, { mode: 0o600 });
      return EXIT.ok;
    },
  }),
];
