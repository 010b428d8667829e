/**
 * Reads static S3 credentials from a file in AWS's format, or from the environment. For IAM roles, see `aws_role.ts`.
 *
 * @module
 */
import { readSecretFile } from "../../platform/config/secret_file.ts";

const PROFILE_HEADING = /^\[(.*?)\]/;
/** Matches `aws_name = value`, where the value may be quoted. */
const AWS_ENTRY = /^(aws_\w+)\s*=\s*(["']?)(.*)\2$/i;

/** The credentials that sign requests. */
export interface S3Credentials {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  /** Only temporary credentials have one. */
  readonly sessionToken: string | null;
}

/** Parses the `aws_*` entries of an INI file, by profile. */
function parseProfiles(text: string): Map<string, Map<string, string>> {
  const profiles = new Map<string, Map<string, string>>();
  let profile = "default";
  for (const line of text.split("\n").map((line) => line.trim())) {
    const heading = PROFILE_HEADING.exec(line)?.[1];
    if (heading !== undefined) profile = heading.trim();

    const entry = AWS_ENTRY.exec(line);
    if (!entry) continue; // A heading, a comment or an unrelated setting.
    const [, name, _quote, value] = entry;
    if (!name || !value) continue;
    const values = profiles.get(profile) ?? new Map<string, string>();
    values.set(name.toLowerCase(), value);
    profiles.set(profile, values);
  }
  return profiles;
}

/**
 * Parses a file like `~/.aws/credentials`. It takes the only profile, or else `[default]`, whose heading is optional.
 *
 * @throws {Error} When a key is missing or the profile is ambiguous. The message quotes nothing of the file.
 */
export function parseS3Credentials(text: string): S3Credentials {
  const profiles = parseProfiles(text);
  if (profiles.size > 1 && !profiles.has("default")) {
    throw new Error("The S3 credentials file has several profiles but no default. Rename one profile to [default]");
  }
  const values = profiles.get("default") ?? [...profiles.values()][0];
  const required = (name: string): string => {
    const value = values?.get(name);
    if (value !== undefined) return value;
    throw new Error(`The S3 credentials are incomplete: add a line "${name} = ..."`);
  };
  return {
    accessKeyId: required("aws_access_key_id"),
    secretAccessKey: required("aws_secret_access_key"),
    sessionToken: values?.get("aws_session_token") ?? null,
  };
}

/** Reads credentials from a file if one is named, and otherwise from the environment. Null if that has none. */
export async function readS3Credentials(file: string | null): Promise<S3Credentials | null> {
  if (file !== null) return parseS3Credentials(await readSecretFile(file));

  const accessKeyId = Deno.env.get("AWS_ACCESS_KEY_ID");
  const secretAccessKey = Deno.env.get("AWS_SECRET_ACCESS_KEY");
  const sessionToken = Deno.env.get("AWS_SESSION_TOKEN");
  if (accessKeyId && secretAccessKey) return { accessKeyId, secretAccessKey, sessionToken: sessionToken || null };
  return null;
}
