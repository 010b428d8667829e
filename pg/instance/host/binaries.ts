import { join } from "node:path";
import { numbersBetween, readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import { runCommand } from "./processes.ts";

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
 * import { syncRaceFixedIn } from "./binaries.ts";
 *
 * if (syncRaceFixedIn("15.12") !== "15.13") throw new Error("15.12 has the race");
 * if (syncRaceFixedIn("15.18") !== null) throw new Error("15.18 does not");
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
  return major >= OLDEST_MAINTAINED_MAJOR
    ? null
    : `PostgreSQL ${major} gets no more security fixes: upgrade to ${OLDEST_MAINTAINED_MAJOR} or later, as docs/guides/upgrade.md describes`;
}

/** Distributions have a directory for each major version. The newest comes first. */
function usualPlaces(): string[] {
  const versioned = [...numbersBetween(OLDEST_MAJOR, NEWEST_MAJOR + 1)]
    .reverse()
    .flatMap((major) => [`/usr/lib/postgresql/${major}/bin`, `/usr/pgsql-${major}/bin`]);
  const path = (Deno.env.get("PATH") ?? "").split(":").filter((dir) => dir.startsWith("/"));
  return [...versioned, "/usr/local/pgsql/bin", "/usr/local/bin", ...path];
}

/** Follows links, so that a dangling one left by a removed package does not count. */
function hasProgram(dir: string, name: string): Promise<boolean> {
  return Deno.stat(join(dir, name)).then(({ isFile }) => isFile, () => false);
}

async function versionOf(dir: string): Promise<string> {
  const [version = "none", other] = await Promise.all(["postgres", "initdb"].map(async (name) => {
    const { stdout } = await runCommand(join(dir, name), ["--version"], { timeoutMs: TRIAL_TIMEOUT_MS });
    return /(\d+(?:\.\d+)?)(?:devel|beta\d+|rc\d+)?\b/.exec(stdout)?.[1] ?? "none";
  }));
  if (version !== "none" && version === other) return version;
  throw new InstanceError(
    "bad_version",
    `The postgres in "${dir}" says version ${version} and the initdb beside it ${other}: install both from one package, or set bin_dir`,
  );
}

/**
 * Finds PostgreSQL's programs and checks that they run: in `binDir` or the usual places, of the `wanted` major version
 * or any.
 *
 * @throws {InstanceError} When there are none, they do not run, or their version is not supported.
 */
export async function findBinaries(binDir: string | null, wanted: number | null = null): Promise<Binaries> {
  for (const dir of binDir === null ? usualPlaces() : [binDir]) {
    if (!await hasProgram(dir, "postgres") || !await hasProgram(dir, "initdb")) continue;
    const version = await versionOf(dir);
    const major = parseInt(version, 10);
    if (wanted !== null && major !== wanted) continue;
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
  const what = wanted === null ? "" : ` of version ${wanted}`;
  const which = wanted ?? `${OLDEST_MAJOR} to ${NEWEST_MAJOR}`;
  throw new InstanceError(
    "no_binaries",
    `No postgres${what} with an initdb beside it was found ${where}: install PostgreSQL ${which}, or set bin_dir`,
  );
}

function rememberedFile(runDir: string, major: number | null): string {
  return join(runDir, `programs-${major}`);
}

/** Keeps where the programs of a major version are, because `bin_dir` names only one side of an upgrade. */
export async function rememberBinaries(runDir: string, { dir, major }: Binaries): Promise<void> {
  await writePrivateFile(rememberedFile(runDir, major), dir);
}

/** The programs of that version that an upgrade has used; null if there were none, or they are gone. */
export async function findRememberedBinaries(runDir: string, major: number | null): Promise<Binaries | null> {
  const dir = await readTextFileIfExists(rememberedFile(runDir, major));
  return dir === null ? null : await findBinaries(dir, major).catch(() => null);
}
