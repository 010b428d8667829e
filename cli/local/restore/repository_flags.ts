/**
 * Rewrites the flags that name a backup repository and the files of its secrets.
 *
 * @module
 */
import { resolve } from "node:path";
import type { NamedSecrets } from "../../../server/backup/restore/named_secrets.ts";
import { readFlagLayer } from "../../../server/platform/config/flags.ts";

/** A flag whose next word is the path of the key file or the credentials file. */
const SECRET_FLAG = /^--backup-(?:key|s3-credentials)-file$/;
/** The start of a word that continues with such a path. */
const SECRET_PREFIX = /^(?:--backup-(?:key|s3-credentials)-file|(?:--set=)?backup\.(?:key|s3_credentials)_file)=/;

/** Translates `--repository` into the flag of its setting. */
export function withRepositoryFlag(flags: readonly string[], repository: string | null): readonly string[] {
  return repository === null ? flags : [...flags, `--backup-repository=${repository}`];
}

/**
 * If `word` holds the path of a secret, makes that path absolute. `previous` is the word before it.
 *
 * ```text
 * --backup-key-file keys
 * --backup-key-file=keys
 * --set backup.key_file=keys
 * --set=backup.key_file=keys
 * ```
 */
function resolveSecretPath(word: string, previous: string): string {
  const prefix = SECRET_PREFIX.exec(word)?.[0];
  if (prefix !== undefined) return prefix + absolutePath(word.slice(prefix.length));
  return SECRET_FLAG.test(previous) ? absolutePath(word) : word;
}

/** An empty value stays empty, instead of resolving to the working directory. */
function absolutePath(path: string): string {
  return path === "" ? "" : resolve(path);
}

/** Returns the flags with the paths of secrets made absolute, as `settings`, and those paths. */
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
