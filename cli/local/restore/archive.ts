/**
 * `pgraft archive`: read-only access to a backup repository, without a cluster. It produces stock PostgreSQL files,
 * so that a backup stays usable without pgraft.
 *
 * A repository (the "target" in flags) holds one or more archives, each with the base backups and WAL of one cluster.
 *
 * Each command imports the server before `loadArchiveSource` drops root: when run from source, the npm packages are in
 * a cache that only root can read.
 *
 * @module
 */
import { resolve } from "node:path";
import type { ValueType } from "../../../base/mod.ts";
import { formatData } from "../../ctl/output.ts";
import { type CliCommand, defineCommand, type SettingFlags } from "../../framework/command.ts";
import { EXIT } from "../../framework/failure.ts";
import { listenForInterrupt, TERMINAL_SIGNALS } from "../../framework/interrupt.ts";
import { flagOption, listOption, requiredArgument, restArguments, valueOption } from "../../framework/options.ts";
import { ProgressPrinter } from "../../framework/progress.ts";
import { createPaint } from "../../framework/text.ts";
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
  repository: valueOption(textType("REPOSITORY"), "Where the backups are; by default repository in [backup]"),
  archive: valueOption(textType("ID"), "Which of the target's archives, if it has several"),
  oldKeys: RESTORE_OPTIONS.oldKeys,
  unverified: RESTORE_OPTIONS.unverified,
};
const SETTINGS_ARGUMENT = restArguments("SETTING", "Settings of [backup] as flags, after the other arguments");
const BACKUP_FLAGS: SettingFlags = {
  names: NODE_FLAGS.names.filter((name) => /^--(?:backup-.*|config|set|node-data-dir)$/.test(name)),
  help: () =>
    [
      "Settings:",
      "  Those of [backup] in pgraft serve --help, such as --backup-key-file and",
      "  --backup-s3-endpoint. They also come from variables and from a node's file.",
    ].join("\n"),
};

const WAL_NAME_TYPE = valueType(
  "NAME",
  "the name of a WAL segment or history file, such as 000000020000000000000003",
  (text) => /^[0-9A-F]{8}(?:[0-9A-F]{16}|\.history)$/.test(text) ? text : null,
);
const MAPPING_TYPE = valueType("OLD=NEW", "two absolute paths with = between them", (text) => {
  const [, from, to] = /^(\/[^=]*)=(\/.*)$/.exec(text) ?? [];
  return from && to ? [resolve(from), resolve(to)] as const : null;
});

/** A path argument. It may not start with a hyphen, because the flags of settings arrive as arguments too. */
function pathType(placeholder: string): ValueType<string> {
  return valueType(
    placeholder,
    "a path, before any setting",
    (text) => /^[^-]/.test(text) ? resolve(text) : null,
    "files",
  );
}

export const ARCHIVE_COMMANDS: readonly CliCommand[] = [
  {
    path: "archive",
    summary: "List or export backups. Use it to read a backup repository without a cluster",
    about: [
      "These commands need only the target and the key: no cluster, no configuration and no PostgreSQL. " +
      "They never change the target. On a node's machine they use its settings and its key, and root becomes its user.",
    ],
    examples: {
      "pgraft archive list --repository /mnt/shop --backup-key-file /safe/backup_keys": "See what a target holds",
    },
  },
  defineCommand({
    path: "archive list",
    summary: "List the archives of a target, their backups, and the times that can be restored",
    about: ["It fails if an archive can't be read, after it has listed the others."],
    examples: { "pgraft archive list --repository s3://backups/shop --json": "List them for a script" },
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
    path: "archive export",
    summary: "Write a backup as a plain data directory, on which stock PostgreSQL starts",
    about: [
      "Incremental backups are merged. The directory has the WAL that makes it consistent, and a backup_manifest for " +
      "pg_verifybackup. With --to it has all WAL up to that state, and PostgreSQL replays it at its first start.",
    ],
    examples: {
      "pgraft archive export /srv/copy": "Write the newest backup",
      "pgraft archive export /srv/copy --to 14:05:30": "Write the database of that second",
    },
    options: {
      ...RESTORE_OPTIONS,
      ...REPOSITORY_OPTIONS,
      from: valueOption(textType("BACKUP"), "The backup's ID or name; by default the newest that fits"),
      to: valueOption(RECOVERY_TARGET_TYPE, `Add the WAL up to this state: ${RECOVERY_TARGET_TYPE.allowed}`),
      tablespaceMapping: listOption(MAPPING_TYPE, "Put the tablespace of the directory OLD into NEW", {
        short: "T",
        fallback: "default where it was",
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
    summary: "Write one WAL segment or history file, for restore_command or pg_waldump",
    about: [
      `The unfinished last segment is filled up with zeros. The exit code is ${WAL_GET_EXIT.noSuchFile} if there is ` +
      `no such file, which ends a recovery. It is ${WAL_GET_EXIT.abort} for all else, such as damage, a hole, a wrong ` +
      "key or a target that is away, so that PostgreSQL stops instead of opening with a part of the data.",
    ],
    examples: {
      "pgraft archive wal-get 000000020000000000000003 000000020000000000000003": "Fetch a segment for pg_waldump",
    },
    options: REPOSITORY_OPTIONS,
    args: {
      name: requiredArgument(WAL_NAME_TYPE, "The file's name; %f in restore_command"),
      path: requiredArgument(pathType("PATH"), "The file to write; %p in restore_command"),
      settings: SETTINGS_ARGUMENT,
    },
    settingFlags: BACKUP_FLAGS,
    failureCode: WAL_GET_EXIT.abort,
    run: async ({ options, args: { name, path, settings } }, context) => {
      const { readWalFile } = await import("../../../server/mod.ts");
      const source = await loadArchiveSource(context, settings, options.repository);
      const bytes = await readWalFile(source, options, name);
      if (bytes === null) {
        await context.io.err(`pgraft: The archive has no ${name}\n`);
        return WAL_GET_EXIT.noSuchFile;
      }
      await Deno.writeFile(path, bytes, { mode: 0o600 });
      return EXIT.ok;
    },
  }),
];
