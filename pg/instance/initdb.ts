/**
 * Runs initdb for a new cluster.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, removeIfExists } from "../../base/mod.ts";
import { commandFailed } from "./host/command_errors.ts";
import type { DataDir } from "./host/data_dir.ts";
import { createPrivateDir, writeDurably } from "./host/disk.ts";
import type { BootstrapContent } from "./initial_content.ts";

const INITDB_TIMEOUT_MS = 120_000;
/** These collate the same on every machine and libc version, so that indexes stay valid wherever data is copied. */
const DEFAULT_LOCALES: readonly string[] = ["C.UTF-8", "C"];

/** Runs initdb in the staging directory. Without a requested locale, it uses the first default that the host has. */
export async function initdb(
  data: DataDir,
  content: BootstrapContent,
  signal: AbortSignal,
): Promise<void> {
  const { superuserPassword, initdbOptions } = content;
  const { staging } = data;
  const { superuser } = data.options;
  const passwordFile = join(data.runDir, "initdb.password");
  const args = [
    "-D",
    staging,
    `--username=${superuser}`,
    "--encoding=UTF8",
    "--data-checksums",
    "--auth-local=peer",
    "--auth-host=scram-sha-256",
    ...initdbOptions,
  ];
  if (superuserPassword !== null) args.push(`--pwfile=${passwordFile}`);
  try {
    if (superuserPassword !== null) await writeDurably(passwordFile, `${superuserPassword}\n`);
    const locales = content.locale === null ? DEFAULT_LOCALES : [content.locale];
    for (const locale of locales) {
      // initdb needs an empty directory, and an earlier attempt may have left files.
      await destroyPath(staging, { kind: "scratch" });
      await createPrivateDir(staging);
      const result = await data.run("initdb", [...args, `--locale=${locale}`], {
        timeoutMs: INITDB_TIMEOUT_MS,
        signal,
      });
      if (result.code === 0) return;

      // initdb has no separate exit code for an unknown locale.
      const canTryNext = /invalid locale/.test(result.stderr) && locale !== locales.at(-1);
      if (!canTryNext) {
        throw commandFailed(
          `initdb in "${staging}"`,
          result,
          "No data directory was created. Fix the cause, or check initdb_locale and initdb_options in [postgresql]",
        );
      }
    }
  } finally {
    await removeIfExists(passwordFile);
  }
}
