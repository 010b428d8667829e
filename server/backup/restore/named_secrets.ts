import { join } from "node:path";
import { messageOf, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readFileIfThere } from "../../platform/config/secret_file.ts";
import { parseBackupKeys } from "../member.ts";

/** The texts of the files that an operator has named on the command line, by the setting that they stand for. */
export type NamedSecrets = Partial<Readonly<Record<"keyFile" | "s3CredentialsFile", string>>>;

/** Reads such files before root is dropped. They may come from a safe or a stick, so any owner and mode will do. */
export async function readNamedSecrets(paths: NamedSecrets): Promise<NamedSecrets> {
  const texts = await Promise.all(
    Object.entries(paths).map(async ([setting, path]) => {
      const text = await readFileIfThere(path).catch((cause) => {
        throw new Error(`${path} can't be read: ${messageOf(cause)}`, { cause });
      });
      if (text === null) throw new Error(`There is no file ${path}: correct the path`);
      if (setting === "keyFile") parseBackupKeys(text, path);
      return [setting, text];
    }),
  );
  return Object.fromEntries(texts);
}

/**
 * Runs a function with settings that name private copies of the secrets, which this process and its workers can read.
 *
 * @param dir Where the copies are meanwhile; by default the system's temporary directory.
 */
export async function withNamedSecrets<T>(
  config: NodeConfig,
  secrets: NamedSecrets,
  dir: string | null,
  run: (config: NodeConfig) => Promise<T>,
): Promise<T> {
  if (Object.keys(secrets).length === 0) return await run(config);
  const folder = await Deno.makeTempDir({ prefix: "pgraft-secrets-", ...dir && { dir } });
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
