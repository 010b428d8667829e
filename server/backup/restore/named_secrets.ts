/**
 * Key and credential files that an operator names on the command line. They may be readable only by root, so they are
 * read before the process drops its privileges, and then used through private temporary copies.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readConfigFileIfExists } from "../../platform/config/secret_file.ts";
import { parseBackupKeys } from "../key_files.ts";

/** The paths or contents of secret files, by the setting that each stands for. */
export type NamedSecrets = Partial<Readonly<Record<"keyFile" | "s3CredentialsFile", string>>>;

async function readSecret(setting: string, path: string): Promise<string> {
  const text = await readConfigFileIfExists(path).catch((cause) => {
    throw new Error(`Could not read ${path}: ${messageOf(cause)}`, { cause });
  });
  if (text === null) throw new Error(`File ${path} does not exist`);
  // Validate now, while the error can still name the operator's file.
  if (setting === "keyFile") parseBackupKeys(text, path);
  return text;
}

/** Reads the files at these paths. They may be on removable media, so any owner and mode is accepted. */
export async function readNamedSecrets(paths: NamedSecrets): Promise<NamedSecrets> {
  const texts = await Promise.all(
    Object.entries(paths).map(async ([setting, path]) => [setting, await readSecret(setting, path)]),
  );
  return Object.fromEntries(texts);
}

/**
 * Runs a function with settings that name private copies of the secrets, which this process and its workers can read.
 *
 * @param secrets The contents of the files, as returned by {@linkcode readNamedSecrets}.
 * @param dir Where to put the copies; null for the system's temporary directory.
 */
export async function withNamedSecrets<T>(
  config: NodeConfig,
  secrets: NamedSecrets,
  dir: string | null,
  run: (config: NodeConfig) => Promise<T>,
): Promise<T> {
  if (Object.keys(secrets).length === 0) return await run(config);

  const options: Deno.MakeTempOptions = { prefix: "pgraft-secrets-" };
  if (dir) options.dir = dir;
  const folder = await Deno.makeTempDir(options);
  try {
    const backup = { ...config.backup };
    for (const [setting, text] of Object.entries(secrets)) {
      Reflect.set(backup, setting, join(folder, setting));
      await writePrivateFile(join(folder, setting), text);
    }
    return await run({ ...config, backup });
  } finally {
    await Deno.remove(folder, { recursive: true });
  }
}
