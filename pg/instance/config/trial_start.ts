/**
 * Has PostgreSQL load a configuration without running a database. A postmaster is started in a scratch directory that
 * contains little more than pg_control. It loads its settings, libraries, certificates and pg_hba rules, and then exits
 * for lack of WAL. Its log shows how far it got.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, pathExists } from "../../../base/mod.ts";
import type { Binaries } from "../host/binaries.ts";
import { commandFailed } from "../host/command_errors.ts";
import { createPrivateDir } from "../host/disk.ts";
import { CONTROL_FILE } from "../host/layout.ts";
import { runCommand, settingFlags, type SubprocessResult } from "../host/subprocess.ts";

/** The timeout of the trial, and of the initdb that it may need. */
const TRIAL_TIMEOUT_MS = 30_000;
/** The directories that a postmaster needs before it reads pg_hba.conf. */
const DIRECTORIES = ["global", "pg_dynshmem", "pg_notify", "pg_replslot", "pg_stat", "pg_stat_tmp"];

/** Minimal memory and a private socket. */
const TRIAL_SETTINGS: Readonly<Record<string, string>> = {
  listen_addresses: "",
  unix_socket_directories: ".",
  shared_buffers: "128kB",
  dynamic_shared_memory_type: "mmap",
};

/** Both must be at least two WAL segments, which the defaults are not for large segments. A trial writes no WAL. */
export const WAL_SIZES = "min_wal_size = 2GB\nmax_wal_size = 2GB\n";

/** Where a check runs. */
export interface TrialSetup {
  readonly binaries: Binaries;
  /** The parent of the temporary directory. */
  readonly runDir: string;
  /**
   * A data directory of the same major version to copy pg_control from. With null, initdb creates one, which takes a
   * second.
   */
  readonly templateDir: string | null;
}

/**
 * Runs a trial. It always exits with an error, so judge the result with {@linkcode hasLoadedFiles}.
 *
 * @param files The content of each file, by name. It must include pg_hba.conf. A postgresql.conf should start with
 * {@linkcode WAL_SIZES}.
 * @param settings The settings for the command line.
 */
export function runTrial(
  { runDir, binaries, templateDir }: TrialSetup,
  files: Readonly<Record<string, string>>,
  settings: Readonly<Record<string, string>>,
): Promise<SubprocessResult> {
  return inScratchDir(runDir, async (directory) => {
    const template = templateDir ?? await createTemplate(binaries, join(directory, "model"));
    for (const name of DIRECTORIES) await createPrivateDir(join(directory, name));
    for (const name of ["PG_VERSION", CONTROL_FILE]) {
      await Deno.copyFile(join(template, name), join(directory, name));
    }

    const filesWithDefaults = { "pg_ident.conf": "", "postgresql.conf": WAL_SIZES, ...files };
    for (const [name, text] of Object.entries(filesWithDefaults)) {
      await Deno.writeTextFile(join(directory, name), text, { mode: 0o600 });
    }
    const args = ["-D", directory, ...settingFlags(Object.entries({ ...TRIAL_SETTINGS, ...settings }))];
    return await runCommand(join(binaries.dir, "postgres"), args, { timeoutMs: TRIAL_TIMEOUT_MS });
  });
}

/** Whether a trial got as far as the startup process, which runs after all files and libraries are loaded. */
export function hasLoadedFiles({ stderr }: SubprocessResult): boolean {
  return /startup process \(PID \d+\) exited/.test(stderr);
}

/** Calls `use` with a new private directory, and removes it afterwards. */
export async function inScratchDir<T>(runDir: string, use: (directory: string) => Promise<T>): Promise<T> {
  const directory = join(runDir, `check-${crypto.randomUUID()}`);
  try {
    await createPrivateDir(directory);
    return await use(directory);
  } finally {
    await destroyPath(directory, { kind: "scratch" });
  }
}

/** Returns `dataDir` if it has a pg_control of this major version; otherwise null. */
export async function templateDataDir(dataDir: string, { major }: Binaries): Promise<string | null> {
  const hasControlFile = await pathExists(join(dataDir, CONTROL_FILE));
  if (!hasControlFile) return null;
  const version = await Deno.readTextFile(join(dataDir, "PG_VERSION"));
  return parseInt(version, 10) === major ? dataDir : null;
}

/** Runs initdb to obtain a valid pg_control, and returns the directory. */
async function createTemplate(binaries: Binaries, directory: string): Promise<string> {
  const args = ["-D", directory, "--no-sync", "--auth=reject", "--username=postgres"];
  const result = await runCommand(join(binaries.dir, "initdb"), args, { timeoutMs: TRIAL_TIMEOUT_MS });
  if (result.code !== 0) throw commandFailed("initdb for the configuration check", result, "Fix the cause");
  return directory;
}
