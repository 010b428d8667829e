/**
 * Locates an installation of PostgreSQL, and checks that its programs run.
 *
 * @module
 */
import { join } from "node:path";
import {
  nullIf,
  nullIfSystemError,
  numbersBetween,
  readTextFileIfExists,
  writePrivateFile,
} from "../../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import { runCommand } from "./subprocess.ts";
import { NEWEST_MAJOR, OLDEST_MAJOR } from "./versions.ts";

/** PostgreSQL's binaries, verified to run. */
export interface Binaries {
  readonly dir: string;
  /** Such as `15.18`. */
  readonly version: string;
  /** Such as 15. */
  readonly major: number;
  /** Whether there is a pg_rewind. */
  readonly hasRewind: boolean;
  /** Whether there is a pg_basebackup. */
  readonly hasBaseBackup: boolean;
}

const VERSION_TIMEOUT_MS = 10_000;

/** The directories to search: those of Debian's and Red Hat's packages, newest version first, and then PATH. */
function standardDirectories(): string[] {
  const versioned = [...numbersBetween(OLDEST_MAJOR, NEWEST_MAJOR + 1)]
    .reverse()
    .flatMap((major) => [`/usr/lib/postgresql/${major}/bin`, `/usr/pgsql-${major}/bin`]);
  // Relative entries are skipped, because they depend on the working directory.
  const path = (Deno.env.get("PATH") ?? "").split(":").filter((dir) => dir.startsWith("/"));
  return [...versioned, "/usr/local/pgsql/bin", "/usr/local/bin", ...path];
}

/** Whether a program is accessible. A dangling symlink, as a removed package may leave, does not count. */
async function hasProgram(dir: string, name: string): Promise<boolean> {
  const stat = await Deno.stat(join(dir, name)).catch(nullIfSystemError);
  return stat?.isFile ?? false;
}

/** Runs a program with `--version`. Returns null if it prints no version. */
async function programVersion(dir: string, name: string): Promise<string | null> {
  const { stdout } = await runCommand(join(dir, name), ["--version"], { timeoutMs: VERSION_TIMEOUT_MS });
  // "postgres (PostgreSQL) 15.18" gives "15.18", and "postgres (PostgreSQL) 19beta1" gives "19".
  return /(\d+(?:\.\d+)?)(?:devel|beta\d+|rc\d+)?\b/.exec(stdout)?.[1] ?? null;
}

/** The version of an installation. Throws if its programs disagree. */
async function versionOf(dir: string): Promise<string> {
  const [version, initdbVersion] = await Promise.all([programVersion(dir, "postgres"), programVersion(dir, "initdb")]);
  if (version !== null && version === initdbVersion) return version;
  throw new InstanceError(
    "bad_version",
    `Version mismatch in "${dir}": postgres reports ${version ?? "none"}, initdb reports ` +
      `${initdbVersion ?? "none"}. Install both from the same package, or set bin_dir`,
  );
}

/**
 * Finds PostgreSQL's programs and checks that they run. A null `binDir` searches the standard directories, and a null
 * `wantedMajor` accepts any version.
 *
 * @throws {InstanceError} If there are none, they do not run, or their version is not supported.
 */
export async function findBinaries(binDir: string | null, wantedMajor: number | null = null): Promise<Binaries> {
  const candidates = binDir === null ? standardDirectories() : [binDir];
  for (const dir of candidates) {
    const hasServer = await hasProgram(dir, "postgres") && await hasProgram(dir, "initdb");
    if (!hasServer) continue;
    const version = await versionOf(dir);
    const major = parseInt(version, 10);
    if (wantedMajor !== null && major !== wantedMajor) continue;
    if (major < OLDEST_MAJOR || major > NEWEST_MAJOR) {
      throw new InstanceError(
        "bad_version",
        `PostgreSQL in "${dir}" is version ${version}, but pgraft supports ${OLDEST_MAJOR} to ${NEWEST_MAJOR}. ` +
          "Install a supported version, or set bin_dir",
      );
    }
    return {
      dir,
      version,
      major,
      hasRewind: await hasProgram(dir, "pg_rewind"),
      hasBaseBackup: await hasProgram(dir, "pg_basebackup"),
    };
  }
  throw notFoundError(binDir, wantedMajor);
}

function notFoundError(binDir: string | null, wantedMajor: number | null): InstanceError {
  const where = binDir === null ? "in the standard locations or in PATH" : `in "${binDir}"`;
  const what = wantedMajor === null ? "" : ` of version ${wantedMajor}`;
  const which = wantedMajor ?? `${OLDEST_MAJOR} to ${NEWEST_MAJOR}`;
  return new InstanceError(
    "no_binaries",
    `No postgres and initdb binaries${what} were found ${where}. Install PostgreSQL ${which}, or set bin_dir`,
  );
}

function rememberedFile(runDir: string, major: number | null): string {
  return join(runDir, `programs-${major}`);
}

/** Records the directory of a major version, because an upgrade needs two versions and `bin_dir` names only one. */
export async function rememberBinaries(runDir: string, { dir, major }: Binaries): Promise<void> {
  await writePrivateFile(rememberedFile(runDir, major), dir);
}

/** Returns what {@linkcode rememberBinaries} recorded for a version; null if nothing, or if it no longer runs. */
export async function findRememberedBinaries(runDir: string, major: number | null): Promise<Binaries | null> {
  const dir = await readTextFileIfExists(rememberedFile(runDir, major));
  return dir === null ? null : await findBinaries(dir, major).catch(nullIf(InstanceError));
}
