import type { ValueType } from "../../../base/mod.ts";
import type { BackupSettingsChange, BackupSettingsJson } from "../../../server/backup/schemas.ts";
import { BACKUP_SETTINGS } from "../../../server/platform/config/sections/backup.ts";
import { BOOLEAN_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import { SHARED_BACKUP_SETTINGS } from "../../../server/platform/config/shared_settings.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import type { Io } from "../../framework/io.ts";
import { optionalArgument, optionKeyOf, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { FILE_TYPE, textType, valueType } from "../../framework/value_types.ts";
import { formatCell } from "../output.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, ctlCommand, type CtlSession } from "../session.ts";
import { waitTimeoutOption } from "../status.ts";

const SETTINGS_LINE = "pgraft ctl backup settings";
const WAIT_OPTIONS = { timeout: waitTimeoutOption(3) };
const SOURCE_WORDS = {
  cluster: "the cluster's configuration",
  file: "this node's configuration",
  default: "default",
};

/** The value stays a text, as in a node's file. */
function asText({ placeholder, allowed, parse }: ValueType<unknown>): ValueType<string> {
  return valueType(placeholder, allowed, (text) => parse(text).ok ? text : null);
}

const ROWS = SHARED_BACKUP_SETTINGS.map(({ row }) => row).filter(({ key }) => key !== "target");
const SETTING_OPTIONS: object = Object.fromEntries(ROWS.map(({ key, type, help }) => [
  optionKeyOf(key),
  valueOption(asText(type), help, type === BOOLEAN_TYPE ? { alone: "true" } : {}),
]));

async function readCredentials(io: Io, source: string): Promise<NonNullable<BackupSettingsChange["s3_credentials"]>> {
  const { parseS3Credentials } = await import("../../../server/backup/repository/s3.ts");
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

function targetIn({ settings }: BackupSettingsJson): string {
  return settings.find(({ key }) => key === "target")?.value ?? "";
}

/** What a new target does to the archive in use. */
export function archiveEnds(target: string): string {
  return `The archive in ${target} ends. It stays there for pgraft restore, and its backups no longer expire.`;
}

/** Asks only if the archive in use would end. */
async function changeBackupSettings(
  session: CtlSession,
  flags: ConfirmFlags,
  body: BackupSettingsChange,
): Outcome {
  const send = (isDryRun: boolean) =>
    session.client.call("PATCH /v1/backup-settings", { body, dry_run: isDryRun }, SETTINGS_LINE);
  const { archive } = await session.client.call("GET /v1/backups");
  const wanted = body.settings["target"];
  const ends = archive !== null && wanted !== undefined && wanted !== archive.target;
  if (flags.dryRun || ends && !flags.yes) {
    await send(true);
    const effect = ends ? archiveEnds(archive.target) : "The settings are changed on all nodes.";
    if (!await session.mayProceed(flags, [effect])) return;
  }
  const answer = await send(false);
  const target = wanted ?? targetIn(answer);
  await session.printSuccess(
    answer,
    [
      target === ""
        ? "Backups are off; pgraft ctl backup setup TARGET turns them on"
        : `Backups go to ${target}; pgraft ctl backup list says what can be restored`,
      ...answer.warnings.map((text) => `Warning: ${text}`),
      ...answer.down.map((name) => `${name} is down, and gets the settings when it returns`),
      ...target !== "" && archive === null
        ? [
          "Copy the file backup_keys from a member's data directory to a safe place, and have the copy checked with pgraft ctl backup key confirm FILE",
        ]
        : [],
    ].map((line) => escapeLine(line)),
  );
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
      const settings: Record<string, string> = {};
      for (const { key } of ROWS) {
        const text: unknown = Reflect.get(options, optionKeyOf(key));
        if (typeof text === "string") settings[key] = text;
      }
      if (args.target !== null) {
        const { type } = BACKUP_SETTINGS.target;
        const parsed = type.parse(args.target);
        // An unset variable in a script must not turn backups off.
        if (!parsed.ok || parsed.value === null) {
          throw usageFailure(`TARGET must be ${type.allowed.replace(/, or empty.*/, "")}`);
        }
        settings["target"] = parsed.value;
      }
      const source = options.s3Credentials;
      if (source === null && Object.keys(settings).length === 0) {
        throw usageFailure(`Give a TARGET or a setting; ${SETTINGS_LINE} shows those in force`);
      }
      return await changeBackupSettings(session, options, {
        settings,
        ...source !== null && { s3_credentials: source === "none" ? null : await readCredentials(session.io, source) },
      });
    },
  }),
  ctlCommand({
    path: "ctl backup settings",
    summary: "Show the backup settings that are in force on the contacted node",
    examples: { [SETTINGS_LINE]: "See each value, and where it comes from" },
    run: async (_call, session) => {
      const answer = await session.client.call("GET /v1/backup-settings");
      await session.printTable(answer, ["SETTING", "VALUE", "FROM"], [
        ...answer.settings.map(({ key, value, source }) => [key, formatCell(value || null), SOURCE_WORDS[source]]),
        ...answer.has_s3_credentials ? [["s3_credentials", "not shown", "ctl backup setup"]] : [],
      ]);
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
