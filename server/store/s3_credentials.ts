/** What signs requests to S3. */
export interface S3Credentials {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  /** Only temporary credentials have one. */
  readonly sessionToken: string | null;
}

function parseProfiles(text: string): Map<string, Map<string, string>> {
  const profiles = new Map<string, Map<string, string>>();
  let profile = "default";
  for (const line of text.split("\n").map((line) => line.trim())) {
    profile = /^\[(.*?)\]/.exec(line)?.[1]?.trim() ?? profile;
    const [, name, , value] = /^(aws_\w+)\s*=\s*(["']?)(.*)\2$/i.exec(line) ??
      [];
    if (!name || !value) continue;
    const values = profiles.get(profile) ?? new Map<string, string>();
    profiles.set(profile, values.set(name.toLowerCase(), value));
  }
  return profiles;
}

/**
 * Parses a file like `~/.aws/credentials`. It takes the only profile, or else `[default]`, whose heading is optional.
 *
 * @param text The content of the file.
 * @throws {Error} When a key is missing or the profile is ambiguous. The message quotes nothing of the file.
 */
export function parseS3Credentials(text: string): S3Credentials {
  const profiles = parseProfiles(text);
  if (profiles.size > 1 && !profiles.has("default")) {
    throw new Error(
      "The S3 credentials have several profiles: name one of them [default]",
    );
  }
  const values = profiles.get("default") ?? [...profiles.values()][0];
  const required = (name: string): string => {
    const value = values?.get(name);
    if (value !== undefined) return value;
    throw new Error(
      `The S3 credentials are incomplete: add a line "${name} = ..."`,
    );
  };
  return {
    accessKeyId: required("aws_access_key_id"),
    secretAccessKey: required("aws_secret_access_key"),
    sessionToken: values?.get("aws_session_token") ?? null,
  };
}
