/**
 * The commands that enable, configure and disable backups for the whole cluster. The options of `ctl backup setup`
 * are generated from the shared settings of `[backup]`.
 *
 * @module
 */
import type { ValueType } from "../../../base/mod.ts";
import type { ResponseFrom } from "../../../server/api/mod.ts";
import type { BackupSettingsChange, BackupSettingsJson } from "../../../server/backup/schemas.ts";
import { REPOSITORY_TYPE } from "../../../server/platform/config/sections/backup.ts";
import { BOOLEAN_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import { SHARED_BACKUP_SETTINGS } from "../../../server/platform/config/shared_settings.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import type { Io } from "../../framework/io.ts";
import { optionalArgument, optionKeyOf, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { FILE_TYPE, textType, valueType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, waitTimeoutOption } from "../options.ts";
import type { DraftBody } from "../request.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";

const SETTINGS_LINE = "pgraft ctl backup settings";
const WAIT_OPTIONS = { timeout: waitTimeoutOption(3) };
const SOURCE_LABELS = {
  cluster: "the cluster's configuration",
  file: "this node's configuration",
  default: "default",
};

/** Wraps a type so that it validates a value but yields its text, which is what the API takes. */
function asText({ placeholder, allowed, parse }: ValueType<unknown>): ValueType<string> {
  return valueType(placeholder, allowed, (text) => parse(text).ok ? text : null);
}

const SETTINGS = SHARED_BACKUP_SETTINGS.map(({ row }) => row).filter(({ key }) => key !== "target");
const SETTING_OPTIONS: object = Object.fromEntries(SETTINGS.map(({ key, type, help }) => [
  optionKeyOf(key),
  valueOption(asText(type), help, type === BOOLEAN_TYPE ? { alone: "true" } : {}),
]));

/** Reads S3 credentials from a file, or from the environment if `source` is `env`. */
async function readCredentials(io: Io, source: string): Promise<NonNullable<BackupSettingsChange["s3_credentials"]>> {
  const { parseS3Credentials } = await import("../../../server/backup/storage/s3_credentials.ts");
  const { accessKeyId, secretAccessKey, sessionToken } = source === "env"
    ? {
      accessKeyId: io.env["AWS_ACCESS_KEY_ID"],
      secretAccessKey: io.env["AWS_SECRET_ACCESS_KEY"],
      sessionToken: io.env["AWS_SESSION_TOKEN"],
    }
    : parseS3Credentials(await readExactText(io, source));
  if (!accessKeyId || !secretAccessKey) {
    throw usageFailure("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not both set; sudo keeps them only with -E");
  }
  if (sessionToken) {
    throw usageFailure(
      "These credentials are temporary, so backups would stop when they expire: give lasting ones, or let each node find its own",
    );
  }
  return { access_key_id: accessKeyId, secret_access_key: secretAccessKey };
}

function repositoryOf({ settings }: BackupSettingsJson): string {
  return settings.find(({ key }) => key === "target")?.value ?? "";
}

/** Describes what a change of the repository does to the current archive. */
export function describeArchiveEnd(target: string): string {
  return `The archive in ${target} ends. It stays there for pgraft restore, and its backups no longer expire.`;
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
  const newRepository = body.settings["target"];
  const endsArchive = archive !== null && newRepository !== undefined && newRepository !== archive.target;
  if (flags.dryRun || (endsArchive && !flags.yes)) {
    await send({ dryRun: true });
    const effect = endsArchive ? describeArchiveEnd(archive.target) : "The settings are changed on all nodes.";
    if (!await session.mayProceed(flags, [effect])) return;
  }

  const response = await send({ dryRun: false });
  const target = newRepository ?? repositoryOf(response);
  const lines = [
    target === ""
      ? "Backups are off; pgraft ctl backup setup TARGET turns them on"
      : `Backups go to ${target}; pgraft ctl backup list says what can be restored`,
    ...response.warnings.map((text) => `Warning: ${text}`),
    ...response.down.map((name) => `${name} is down, and gets the settings when it returns`),
  ];
  const isFirstSetup = target !== "" && archive === null;
  if (isFirstSetup) {
    lines.push(
      "Copy the file backup_keys from a member's data directory to a safe place, and have the copy checked with pgraft ctl backup key confirm FILE",
    );
  }
  await session.printSuccess(response, lines.map(escapeLine));
}

/** Collects the values of the generated options, by the keys of their settings. */
function settingsOfOptions(options: object): Record<string, string> {
  const settings: Record<string, string> = {};
  for (const { key } of SETTINGS) {
    const text: unknown = Reflect.get(options, optionKeyOf(key));
    if (typeof text === "string") settings[key] = text;
  }
  return settings;
}

/** Parses TARGET. Unlike the setting it may not be empty: an unset variable in a script must not disable backups. */
function parseRepository(text: string): string {
  const parsed = REPOSITORY_TYPE.parse(text);
  if (parsed.ok) return parsed.value;
  throw usageFailure(`TARGET must be ${REPOSITORY_TYPE.allowed}`);
}

export const BACKUP_SETUP_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl backup setup",
    summary: "Turn backups on, or change their settings, for the whole cluster",
    about: [
      "Every data member checks the target first, and nothing is changed unless all can use it. No node restarts. " +
      "What you give here wins over [backup] in the nodes' files, and what you leave out stays as it is.",
    ],
    examples: {
      "pgraft ctl backup setup /mnt/backups/shop": "Use a directory that all members share",
      "pgraft ctl backup setup s3://backups/shop --s3-credentials keys.txt": "Use a bucket",
      "pgraft ctl backup setup --keep-for 30d": "Change one setting",
    },
    options: {
      ...SETTING_OPTIONS,
      s3Credentials: valueOption(
        FILE_TYPE,
        "A file with aws_access_key_id and aws_secret_access_key; env takes them from the environment; none lets each node find its own",
      ),
      ...CONFIRM_OPTIONS,
      ...WAIT_OPTIONS,
    },
    args: {
      target: optionalArgument(textType("TARGET"), "A directory or s3://BUCKET/PREFIX; by default the present one"),
    },
    run: async ({ options, args }, session) => {
      const settings = settingsOfOptions(options);
      if (args.target !== null) settings["target"] = parseRepository(args.target);
      const source = options.s3Credentials;
      if (source === null && Object.keys(settings).length === 0) {
        throw usageFailure(`Give a TARGET or a setting; ${SETTINGS_LINE} shows those in force`);
      }

      const body: DraftBody<"PATCH /v1/backup-settings"> = { settings };
      if (source === "none") body.s3_credentials = null;
      else if (source !== null) body.s3_credentials = await readCredentials(session.io, source);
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
    summary: "Stop archiving and making backups; nothing in the target is deleted",
    examples: { "pgraft ctl backup off": "Ask, and turn backups off on all nodes" },
    options: { ...CONFIRM_OPTIONS, ...WAIT_OPTIONS },
    run: ({ options }, session) => changeBackupSettings(session, options, { settings: { target: "" } }),
  }),
];
