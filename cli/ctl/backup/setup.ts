/**
 * The commands that enable, configure and disable backups for the whole cluster.
 *
 * The repository is the directory or bucket that stores the archive: the WAL and the
 * base backups. Changing the repository ends the current archive, and an empty one turns backups off.
 *
 * @module
 */
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { BackupSettingsChange, BackupSettingsJson } from "../../../server/backup/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { optionalArgument, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { FILE_TYPE, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, waitTimeoutOption } from "../options.ts";
import type { DraftBody } from "../request.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";
import { BACKUP_SETTING_OPTIONS, parseRepository, readS3Credentials, settingsOfOptions } from "./setup_options.ts";

const SETTINGS_LINE = "pgraft ctl backup settings";
const WAIT_OPTIONS = { timeout: waitTimeoutOption(3) };
const SOURCE_LABELS = {
  cluster: "the cluster's configuration",
  file: "this node's configuration",
  default: "default",
};

function repositoryOf({ settings }: BackupSettingsJson): string {
  return settings.find(({ key }) => key === "repository")?.value ?? "";
}

/** Describes what a change of the repository does to the current archive. */
export function describeArchiveEnd(repository: string): string {
  return `The archive in ${repository} ends. It stays there for pgraft restore, and its backups no longer expire.`;
}

/** Changes the settings. It prompts only if that would end the current archive. */
async function changeBackupSettings(
  session: CtlSession,
  flags: ConfirmFlags,
  body: BackupSettingsChange,
): Outcome {
  const send = ({ dryRun }: { dryRun: boolean }): Promise<ResponseFrom<"PATCH /v1/backup-settings">> =>
    session.client.call("PATCH /v1/backup-settings", { body, dry_run: dryRun }, SETTINGS_LINE);

  const { archive } = await session.client.call("GET /v1/backups");
  const newRepository = body.settings["repository"];
  const endsArchive = archive !== null && newRepository !== undefined && newRepository !== archive.repository;
  const needsPrompt = endsArchive && !flags.yes;
  if (flags.dryRun || needsPrompt) {
    // Have the members validate the settings, so that the user does not confirm a change that would be refused.
    await send({ dryRun: true });
    const effect = endsArchive ? describeArchiveEnd(archive.repository) : "The settings are changed on all nodes.";
    if (!await session.mayProceed(flags, [effect])) return;
  }

  const response = await send({ dryRun: false });
  const repository = newRepository ?? repositoryOf(response);
  const lines = resultLines(response, repository, { hadArchive: archive !== null });
  await session.printSuccess(response, lines.map(escapeLine));
}

/** Describes the new state of the backups. An empty `repository` means that they are off. */
function resultLines(
  response: ResponseFrom<"PATCH /v1/backup-settings">,
  repository: string,
  { hadArchive }: { readonly hadArchive: boolean },
): string[] {
  const lines = [
    repository === ""
      ? "Backups are off; pgraft ctl backup setup REPOSITORY turns them on"
      : `Backups go to ${repository}; pgraft ctl backup list says what can be restored`,
    ...response.warnings.map((text) => `Warning: ${text}`),
    ...response.down.map((name) => `${name} is down, and gets the settings when it returns`),
  ];
  const isFirstSetup = repository !== "" && !hadArchive;
  if (isFirstSetup) {
    lines.push(
      "Copy the file backup_keys from a member's data directory to a safe place, and have the copy checked with pgraft ctl backup key confirm FILE",
    );
  }
  return lines;
}

export const BACKUP_SETUP_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl backup setup",
    summary: "Turn backups on, or change their settings, for the whole cluster",
    about: [
      "Every data member checks the repository first, and nothing is changed unless all can use it. No node restarts. " +
      "What you give here wins over [backup] in the nodes' files, and what you leave out stays as it is.",
    ],
    examples: {
      "pgraft ctl backup setup /mnt/backups/shop": "Use a directory that all members share",
      "pgraft ctl backup setup s3://backups/shop --s3-credentials keys.txt": "Use a bucket",
      "pgraft ctl backup setup --keep-for 30d": "Change one setting",
    },
    options: {
      ...BACKUP_SETTING_OPTIONS,
      s3Credentials: valueOption(
        FILE_TYPE,
        "A file with aws_access_key_id and aws_secret_access_key; env takes them from the environment; none lets each node find its own",
      ),
      ...CONFIRM_OPTIONS,
      ...WAIT_OPTIONS,
    },
    args: {
      repository: optionalArgument(
        textType("REPOSITORY"),
        "A directory or s3://BUCKET/PREFIX; by default the present one",
      ),
    },
    run: async ({ options, args }, session) => {
      const settings = settingsOfOptions(options);
      if (args.repository !== null) settings["repository"] = parseRepository(args.repository);
      const source = options.s3Credentials;
      if (source === null && Object.keys(settings).length === 0) {
        throw usageFailure(`Give a REPOSITORY or a setting; ${SETTINGS_LINE} shows those in force`);
      }

      const body: DraftBody<"PATCH /v1/backup-settings"> = { settings };
      // Null removes the stored credentials, whereas an absent field keeps them.
      if (source === "none") body.s3_credentials = null;
      else if (source !== null) body.s3_credentials = await readS3Credentials(session.io, source);
      return await changeBackupSettings(session, options, body);
    },
  }),
  ctlCommand({
    path: "ctl backup settings",
    summary: "Show the backup settings that are in force on the contacted node",
    examples: { [SETTINGS_LINE]: "See each value, and where it comes from" },
    run: async (_call, session) => {
      const response = await session.client.call("GET /v1/backup-settings");
      const rows = response.settings.map(({ key, value, source }) => [key, formatCell(value), SOURCE_LABELS[source]]);
      if (response.has_s3_credentials) rows.push(["s3_credentials", "not shown", "ctl backup setup"]);
      await session.printTable(response, ["SETTING", "VALUE", "FROM"], rows);
    },
  }),
  ctlCommand({
    path: "ctl backup off",
    summary: "Stop archiving and making backups; nothing in the repository is deleted",
    examples: { "pgraft ctl backup off": "Ask, and turn backups off on all nodes" },
    options: { ...CONFIRM_OPTIONS, ...WAIT_OPTIONS },
    run: ({ options }, session) => changeBackupSettings(session, options, { settings: { repository: "" } }),
  }),
];
