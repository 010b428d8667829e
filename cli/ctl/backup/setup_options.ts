/**
 * The inputs of `ctl backup setup`: one option for each shared setting of `[backup]`, the repository, and its
 * credentials.
 *
 * @module
 */
import type { ValueType } from "../../../base/mod.ts";
import type { BackupSettingsChange } from "../../../server/backup/schemas.ts";
import { REPOSITORY_TYPE } from "../../../server/platform/config/sections/backup.ts";
import { BOOLEAN_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import { SHARED_BACKUP_SETTINGS } from "../../../server/platform/config/shared_settings.ts";
import { usageFailure } from "../../framework/failure.ts";
import { readExactText } from "../../framework/input.ts";
import type { Io } from "../../framework/io.ts";
import { optionKeyOf, valueOption } from "../../framework/options.ts";
import { valueType } from "../../framework/value_types.ts";

/** Wraps a type so that it validates a value but yields its text, which is what the API takes. */
function asText({ placeholder, allowed, parse }: ValueType<unknown>): ValueType<string> {
  return valueType(placeholder, allowed, (text) => parse(text).ok ? text : null);
}

/** The repository is left out, because it is the argument of the command. */
const SETTINGS = SHARED_BACKUP_SETTINGS.map(({ definition }) => definition).filter(({ key }) => key !== "repository");

/**
 * One option for each setting, such as `--keep-for` for `keep_for`. The keys are not known statically, so read the
 * values with {@linkcode settingsOfOptions}. A boolean option without a value means true.
 */
export const BACKUP_SETTING_OPTIONS: object = Object.fromEntries(SETTINGS.map(({ key, type, help }) => [
  optionKeyOf(key),
  valueOption(asText(type), help, type === BOOLEAN_TYPE ? { alone: "true" } : {}),
]));

/** Collects the values of the generated options, by the keys of their settings. */
export function settingsOfOptions(options: object): Record<string, string> {
  const settings: Record<string, string> = {};
  for (const { key } of SETTINGS) {
    const text: unknown = Reflect.get(options, optionKeyOf(key));
    if (typeof text === "string") settings[key] = text;
  }
  return settings;
}

/** Parses REPOSITORY. Unlike the setting it may not be empty: an unset variable in a script must not disable backups. */
export function parseRepository(text: string): string {
  const parsed = REPOSITORY_TYPE.parse(text);
  if (parsed.ok) return parsed.value;
  throw usageFailure(`REPOSITORY must be ${REPOSITORY_TYPE.allowed}`);
}

/** Reads S3 credentials from a file, or from the environment if `source` is `env`. */
export async function readS3Credentials(
  io: Io,
  source: string,
): Promise<NonNullable<BackupSettingsChange["s3_credentials"]>> {
  const { parseS3Credentials } = await import("../../../server/backup/storage/s3_credentials.ts");
  const { accessKeyId, secretAccessKey, sessionToken } = source === "env"
    ? {
      accessKeyId: io.env["AWS_ACCESS_KEY_ID"],
      secretAccessKey: io.env["AWS_SECRET_ACCESS_KEY"],
      sessionToken: io.env["AWS_SESSION_TOKEN"],
    }
    : parseS3Credentials(await readExactText(io, source));
  if (!accessKeyId || !secretAccessKey) {
    throw usageFailure(
      "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must both be set; with sudo, use -E to preserve them",
    );
  }
  if (sessionToken) {
    throw usageFailure(
      "Cannot use temporary credentials, because backups would stop when they expire; use long-term credentials, " +
        "or --s3-credentials none to use each node's own credentials",
    );
  }
  return { access_key_id: accessKeyId, secret_access_key: secretAccessKey };
}
