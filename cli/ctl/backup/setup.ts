/**
 * The commands that enable, configure and disable backups for the whole cluster.
 *
 * Changing the repository ends the current archive, unless the new one is a copy, and an empty one turns backups off.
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
  cluster: "cluster configuration",
  file: "node configuration",
  default: "default",
};

function repositoryOf({ settings }: BackupSettingsJson): string {
  return settings.find(({ key }) => key === "repository")?.value ?? "";
}

/** Describes what a change of the repository does to the current archive. */
export function describeArchiveEnd(repository: string): string {
  return `WAL archiving to ${repository} will stop. The backups there will no longer expire, and remain ` +
    "available to pgraft restore.";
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
    const effect = endsArchive ? describeArchiveEnd(archive.repository) : "The settings will be changed on all nodes.";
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
      ? "Backups are disabled; enable them with pgraft ctl backup setup REPOSITORY"
      : `Backups will be stored in ${repository}; check the recovery window with pgraft ctl backup list`,
    ...response.warnings.map((text) => `Warning: ${text}`),
    ...response.unreachable_nodes.map((name) => `${name} is down and will apply the settings when it reconnects`),
  ];
  const isFirstSetup = repository !== "" && !hadArchive;
  if (isFirstSetup) {
    lines.push(
      "Copy the file backup_keys (in /var/lib/pgraft by default) from a database node to a safe place, then " +
        "verify the copy with pgraft ctl backup key confirm FILE",
    );
  }
  return lines;
}

export const BACKUP_SETUP_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl backup setup",
    summary: "Enable backups or change the cluster's backup settings",
    about: [
      "Nothing is changed unless every database node can use the repository. No restart is required. These " +
      "options override [backup] in the nodes' configuration files. Omitted settings are unchanged.",
      "If the new repository is a copy of the current one, the archive continues there with its backups. " +
      "Any other repository starts a new archive.",
    ],
    examples: {
      "pgraft ctl backup setup /mnt/backups/shop": "Use a directory shared by all nodes",
      "pgraft ctl backup setup s3://backups/shop --s3-credentials keys.txt": "Use an S3 bucket",
      "pgraft ctl backup setup --keep-for 30d": "Change one setting",
    },
    options: {
      ...BACKUP_SETTING_OPTIONS,
      s3Credentials: valueOption(
        FILE_TYPE,
        "A file with aws_access_key_id and aws_secret_access_key; env to read them from environment variables; " +
          "none to use each node's own credentials",
      ),
      ...CONFIRM_OPTIONS,
      ...WAIT_OPTIONS,
    },
    args: {
      repository: optionalArgument(
        textType("REPOSITORY"),
        "A directory or s3://BUCKET/PREFIX; by default the current repository",
      ),
    },
    run: async ({ options, args }, session) => {
      const settings = settingsOfOptions(options);
      if (args.repository !== null) settings["repository"] = parseRepository(args.repository);
      const source = options.s3Credentials;
      if (source === null && Object.keys(settings).length === 0) {
        throw usageFailure(`Specify a REPOSITORY or a setting; ${SETTINGS_LINE} shows the current settings`);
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
    summary: "Show the backup settings in effect on the contacted node",
    examples: { [SETTINGS_LINE]: "Show each value and its source" },
    run: async (_call, session) => {
      const response = await session.client.call("GET /v1/backup-settings");
      const rows = response.settings.map(({ key, value, source }) => [key, formatCell(value), SOURCE_LABELS[source]]);
      if (response.has_s3_credentials) rows.push(["s3_credentials", "not shown", "ctl backup setup"]);
      await session.printTable(response, ["SETTING", "VALUE", "SOURCE"], rows);
    },
  }),
  ctlCommand({
    path: "ctl backup off",
    summary: "Disable backups and WAL archiving, keeping existing backups",
    examples: { "pgraft ctl backup off": "Disable backups on all nodes" },
    options: { ...CONFIRM_OPTIONS, ...WAIT_OPTIONS },
    run: ({ options }, session) => changeBackupSettings(session, options, { settings: { repository: "" } }),
  }),
];
