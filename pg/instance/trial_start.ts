import { join } from "node:path";
import { type Clock, pathExists, removeIfThere } from "../../base/mod.ts";
import type { Binaries } from "./binaries.ts";
import { makePrivate } from "./errors.ts";
import { commandFailed, runCommand } from "./processes.ts";

/** How long PostgreSQL may take to read its files, and to make the directory for that. */
const CHECK_TIMEOUT_MS = 30_000;

/** The directories that a postmaster needs before it reads pg_hba.conf. */
const DIRECTORIES = [
  "global",
  "pg_dynshmem",
  "pg_notify",
  "pg_replslot",
  "pg_stat",
  "pg_stat_tmp",
];

/** Minimal memory and a private socket. */
const SETTINGS: Readonly<Record<string, string>> = {
  listen_addresses: "",
  unix_socket_directories: ".",
  shared_buffers: "128kB",
  max_connections: "5",
  dynamic_shared_memory_type: "mmap",
};

/** The environment of a trial start. */
export interface TrialStartContext {
  readonly binaries: Binaries;
  readonly clock: Clock;
  /** The parent of the temporary directory. */
  readonly runDir: string;
  /**
   * A data directory of the same major version to copy pg_control from. With null, initdb creates one, which takes a
   * second.
   */
  readonly model: string | null;
}

/** The files and settings to test. */
interface StartFiles {
  /** Its pg_hba.conf. */
  readonly hba: string;
  /** Further files, by name, and settings that can name them. */
  readonly more?: Readonly<Record<string, string>>;
  readonly settings?: Readonly<Record<string, string>>;
}

/**
 * Tests certificates and pg_hba rules by starting a postmaster that loads them and then exits for lack of data.
 *
 * @returns PostgreSQL's error output; null if all are valid.
 * @throws {InstanceError} If the trial could not run.
 */
export async function runTrialStart(
  site: TrialStartContext,
  { hba, more = {}, settings = {} }: StartFiles,
): Promise<string | null> {
  const { clock, runDir, binaries } = site;
  const directory = join(runDir, `check-${crypto.randomUUID()}`);
  try {
    await prepare(site, directory);
    const files = {
      ...more,
      "pg_hba.conf": hba,
      "pg_ident.conf": "",
      "postgresql.conf": "",
    };
    for (const [name, text] of Object.entries(files)) {
      await Deno.writeTextFile(join(directory, name), text, { mode: 0o600 });
    }
    const given = Object.entries({ ...SETTINGS, ...settings });
    const result = await runCommand(
      join(binaries.dir, "postgres"),
      [
        ...["-D", directory],
        ...given.flatMap(([name, value]) => ["-c", `${name}=${value}`]),
      ],
      { clock, timeoutMs: CHECK_TIMEOUT_MS },
    );
    // The startup process runs only after the files were loaded.
    if (/startup process \(PID \d+\) exited/.test(result.stderr)) return null;
    if (
      / FATAL: +(?:could not load|check of private|private key)/.test(
        result.stderr,
      )
    ) {
      return result.stderr;
    }
    throw commandFailed(
      "Asking PostgreSQL about rules or certificates",
      result,
      "Fix the cause; pgraft will retry",
    );
  } finally {
    await removeIfThere(directory);
  }
}

async function prepare(
  { binaries, clock, model }: TrialStartContext,
  directory: string,
): Promise<void> {
  await makePrivate(directory);
  const from = model ?? join(directory, "model");
  if (model === null) {
    const result = await runCommand(
      join(binaries.dir, "initdb"),
      ["-D", from, "--no-sync", "--auth=reject", "--username=postgres"],
      { clock, timeoutMs: CHECK_TIMEOUT_MS },
    );
    if (result.code !== 0) {
      throw commandFailed(
        "initdb for the configuration check",
        result,
        "Fix the cause",
      );
    }
  }
  for (const name of DIRECTORIES) await makePrivate(join(directory, name));
  for (const name of ["PG_VERSION", "global/pg_control"]) {
    await Deno.copyFile(join(from, name), join(directory, name));
  }
}

/** Returns `dataDir` if it has a pg_control of this major version; otherwise null. */
export async function templateDataDir(
  dataDir: string,
  { major }: Binaries,
): Promise<string | null> {
  const isWhole = await pathExists(join(dataDir, "global/pg_control"));
  if (!isWhole) return null;
  const version = await Deno.readTextFile(join(dataDir, "PG_VERSION"));
  return parseInt(version, 10) === major ? dataDir : null;
}
