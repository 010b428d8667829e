/**
 * Locates an installation of PostgreSQL, and knows which versions pgraft supports.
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
import { runCommand } from "./subprocess.ts";
import { InstanceError } from "./errors.ts";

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

const OLDEST_MAJOR = 14;
const NEWEST_MAJOR = 19;
/** Older versions are past their end of life. */
const OLDEST_MAINTAINED_MAJOR = 15;
const TRIAL_TIMEOUT_MS = 10_000;

/** The first minor version of each major that fixes the startup race of synchronous replication (T9). */
const RACE_FIXED_IN: ReadonlyMap<number, number> = new Map([[14, 18], [15, 13], [16, 9], [17, 5]]);

/**
 * Returns the version to install if this one, such as `15.12`, may acknowledge commits without standbys during startup
 * (T9, R5); otherwise null.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { syncRaceFixedIn } from "./binaries.ts";
 *
 * assertEquals(syncRaceFixedIn("15.12"), "15.13");
 * assertEquals(syncRaceFixedIn("15.18"), null);
 * ```
 */
export function syncRaceFixedIn(version: string): string | null {
  const [major, minor] = version.split(".").map((part) => parseInt(part, 10));
  const fixed = RACE_FIXED_IN.get(major ?? 0);
  if (fixed === undefined || (minor ?? 0) >= fixed) return null;
  return `${major}.${fixed}`;
}

/** Returns a warning if a major version is past its end of life; otherwise null. */
export function endOfLifeWarning(major: number): string | null {
  if (major >= OLDEST_MAINTAINED_MAJOR) return null;
  return `PostgreSQL ${major} gets no more security fixes: upgrade to ${OLDEST_MAINTAINED_MAJOR} or later, as docs/guides/upgrade.md describes`;
}

/** The directories to search: those of Debian's and Red Hat's packages, newest version first, and then PATH. */
function standardDirectories(): string[] {
  const versioned = [...numbersBetween(OLDEST_MAJOR, NEWEST_MAJOR + 1)]
    .reverse()
    .flatMap((major) => [`/usr/lib/postgresql/${major}/bin`, `/usr/pgsql-${major}/bin`]);
  const path = (Deno.env.get("PATH") ?? "").split(":").filter((dir) => dir.startsWith("/"));
  return [...versioned, "/usr/local/pgsql/bin", "/usr/local/bin", ...path];
}

/** Whether a program is accessible. A dangling symlink, as a removed package may leave, does not count. */
async function hasProgram(dir: string, name: string): Promise<boolean> {
  const stat = await Deno.stat(join(dir, name)).catch(nullIfSystemError);
  return stat?.isFile ?? false;
}

/** Runs a program with `--version`. Returns "none" if it prints no version. */
async function programVersion(dir: string, name: string): Promise<string> {
  const { stdout } = await runCommand(join(dir, name), ["--version"], { timeoutMs: TRIAL_TIMEOUT_MS });
  return /(\d+(?:\.\d+)?)(?:devel|beta\d+|rc\d+)?\b/.exec(stdout)?.[1] ?? "none";
}

/** The version of an installation. Throws if its programs disagree. */
async function versionOf(dir: string): Promise<string> {
  const [version, initdbVersion] = await Promise.all([programVersion(dir, "postgres"), programVersion(dir, "initdb")]);
  if (version !== "none" && version === initdbVersion) return version;
  throw new InstanceError(
    "bad_version",
    `The postgres in "${dir}" says version ${version} and the initdb beside it ${initdbVersion}: install both from one package, or set bin_dir`,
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
    if (!await hasProgram(dir, "postgres") || !await hasProgram(dir, "initdb")) continue;
    const version = await versionOf(dir);
    const major = parseInt(version, 10);
    if (wantedMajor !== null && major !== wantedMajor) continue;
    if (major < OLDEST_MAJOR || major > NEWEST_MAJOR) {
      throw new InstanceError(
        "bad_version",
        `PostgreSQL in "${dir}" is version ${version}, and pgraft knows ${OLDEST_MAJOR} to ${NEWEST_MAJOR}: install one of these, or set bin_dir to one`,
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

  const where = binDir === null ? "in the usual places or in PATH" : `in "${binDir}"`;
  const what = wantedMajor === null ? "" : ` of version ${wantedMajor}`;
  const which = wantedMajor ?? `${OLDEST_MAJOR} to ${NEWEST_MAJOR}`;
  throw new InstanceError(
    "no_binaries",
    `No postgres${what} with an initdb beside it was found ${where}: install PostgreSQL ${which}, or set bin_dir`,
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
