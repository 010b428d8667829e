/**
 * Rewrites the flags that name a backup repository and the files of its secrets.
 *
 * @module
 */
import { resolve } from "node:path";
import type { NamedSecrets } from "../../../server/backup/restore/named_secrets.ts";
import { readFlagLayer } from "../../../server/platform/config/flags.ts";

/** Matches the start of a word that sets the key file or the credentials file, as a flag or through `--set`. */
const SECRET_FLAG = /^(?:--backup-(?:key|s3-credentials)-file|(?:--set=)?backup\.(?:key|s3_credentials)_file)(?:=|$)/;

/** Translates `--repository` into the flag of its setting. */
export function withRepositoryFlag(flags: readonly string[], repository: string | null): readonly string[] {
  return repository === null ? flags : [...flags, `--backup-repository=${repository}`];
}

/**
 * If `word` holds the path of a secret, makes that path absolute. `previous` is the word before it.
 *
 * ```text
 * --backup-key-file=keys        inline value
 * --set backup.key_file=keys    inline value
 * --backup-key-file keys        separate value
 * ```
 */
function resolveSecretPath(word: string, previous: string): string {
  const [prefix = ""] = SECRET_FLAG.exec(word) ?? [];
  const hasInlineValue = prefix.endsWith("=");
  const followsBareFlag = previous.startsWith("--") && !previous.includes("=");
  const isSeparateValue = followsBareFlag && SECRET_FLAG.test(previous);
  if (!hasInlineValue && !isSeparateValue) return word;

  const path = word.slice(prefix.length);
  // An empty value must stay empty, instead of resolving to the working directory.
  return path === "" ? word : prefix + resolve(path);
}

/** Makes the paths of a key file and a credentials file among some flags absolute, and returns them too. */
export function resolveSecretFlags(
  flags: readonly string[],
): { readonly settings: string[]; readonly paths: NamedSecrets } {
  const settings = flags.map((word, index) => resolveSecretPath(word, flags[index - 1] ?? ""));
  const { assignments } = readFlagLayer(settings);
  const keyFile = assignments.findLast(({ name }) => name === "backup.key_file")?.text;
  const s3CredentialsFile = assignments.findLast(({ name }) => name === "backup.s3_credentials_file")?.text;

  const paths: { keyFile?: string; s3CredentialsFile?: string } = {};
  if (keyFile) paths.keyFile = keyFile;
  if (s3CredentialsFile) paths.s3CredentialsFile = s3CredentialsFile;
  return { settings, paths };
}
