/**
 * Checks whether this machine can run a physical replica of a remote server. It needs the disk space, the same shared
 * libraries, and locales that sort in the same order.
 *
 * @module
 */
import { dirname, isAbsolute, join } from "node:path";
import {
  canWriteDirectory,
  destroyPath,
  formatRoundedBytes,
  listNames,
  pathExists,
  quoteLiteral,
} from "../../../base/mod.ts";
import {
  type Binaries,
  formatFreeSpace,
  freeSpaceAt,
  parseMountPoints,
  runSingleUserMode,
  usableBytes,
} from "../../../pg/instance/mod.ts";
import type { AdoptedServerFacts } from "../messages.ts";
import { runOnMember } from "./machine.ts";

/** Disk space needed beyond the size of the data, for WAL and for growth during the base backup. */
const SPARE = { share: 0.1, bytes: 256 * 2 ** 20 };

type Requirements = AdoptedServerFacts["requirements"];

/** How much data will be written to the file system that contains `path`. */
interface DiskDemand {
  readonly path: string;
  readonly bytes: number;
}

async function nearestExistingPath(path: string): Promise<string> {
  return await pathExists(path) ? path : await nearestExistingPath(dirname(path));
}

/** Checks that the data directory and the tablespace directories are empty, writable and large enough. */
export async function storageProblems({ bytes, tablespaces }: Requirements, dataDir: string): Promise<string[]> {
  const problems: string[] = [];
  // The base backup is staged beside the data directory and then renamed, which cannot replace a mount point.
  const mounts = parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo"));
  if (await pathExists(dataDir) && mounts.includes(await Deno.realPath(dataDir))) {
    problems.push(`${dataDir} is a mount point and cannot be used as the data directory. Use a subdirectory`);
  }

  // Directories on the same device share its free space, so add up their sizes by device.
  const disks = new Map<number, DiskDemand>();
  for (const directory of [{ location: dataDir, bytes }, ...tablespaces]) {
    const path = await nearestExistingPath(directory.location);
    const isTablespace = directory.location !== dataDir;
    if (isTablespace && !canWriteDirectory(path)) {
      problems.push(
        `The source server has a tablespace in ${directory.location}. ` +
          "Create that directory on this host, writable by the PostgreSQL OS user",
      );
    } else if ((await listNames(directory.location)).length > 0) {
      problems.push(`Destination directory ${directory.location} is not empty. Move its contents elsewhere`);
    }
    const { dev } = await Deno.stat(path);
    disks.set(dev, { path, bytes: directory.bytes + (disks.get(dev)?.bytes ?? 0) });
  }

  return [...problems, ...await freeSpaceProblems(disks.values())];
}

async function freeSpaceProblems(disks: Iterable<DiskDemand>): Promise<string[]> {
  const problems: string[] = [];
  for (const { path, bytes } of disks) {
    const neededBytes = bytes * (1 + SPARE.share) + SPARE.bytes;
    const space = await freeSpaceAt(path);
    if (usableBytes(space) >= neededBytes) continue;
    const free = formatFreeSpace(space);
    const needed = formatRoundedBytes(neededBytes);
    problems.push(`Not enough disk space in ${path}: ${free} available, ${needed} required`);
  }
  return problems;
}

/** Runs statements in a scratch database. Returns the value of the column `found`, or null if a statement failed. */
type ScratchQuery = (database: string, ...statements: string[]) => Promise<string | null>;

/** Checks the source's libraries and collations against this installation, using a scratch data directory. */
export async function installationProblems(
  { libraries, collations }: Requirements,
  binaries: Binaries,
): Promise<string[]> {
  const scratch = await Deno.makeTempDir({ prefix: "pgraft-check-" });
  const query: ScratchQuery = async (database, ...statements) => {
    const { code, stdout } = await runSingleUserMode(
      binaries,
      scratch,
      statements,
      new Map([["fsync", "off"]]),
      database,
    );
    if (code !== 0) return null;
    // Single-user mode has no machine-readable output format.
    return /found = "(.*)"\t/.exec(stdout)?.[1] ?? "";
  };

  try {
    const options = ["--no-sync", "--auth=reject", "--encoding=UTF8", "--locale=C"];
    await runOnMember(join(binaries.dir, "initdb"), ["-D", scratch, ...options]);
    const libraryDir = await query(
      "postgres",
      // A SQL_ASCII database accepts libc locales of every encoding.
      "CREATE DATABASE ascii ENCODING 'SQL_ASCII' TEMPLATE template0",
      "SELECT setting AS found FROM pg_catalog.pg_config WHERE name = 'PKGLIBDIR'",
    );
    const problems = [
      // If the directory is unknown, its libraries are reported as missing, which blocks the adoption.
      ...await libraryProblems(libraries, libraryDir ?? ""),
      ...await collationProblems(collations, query),
    ];
    return [...new Set(problems)];
  } finally {
    await destroyPath(scratch, { kind: "scratch" });
  }
}

async function libraryProblems(libraries: Requirements["libraries"], libraryDir: string): Promise<string[]> {
  const problems: string[] = [];
  for (const library of libraries) {
    const path = isAbsolute(library) ? library : join(libraryDir, library.replace("$libdir/", ""));
    if (await pathExists(path) || await pathExists(`${path}.so`)) continue;
    problems.push(`The source server uses the library ${library}, which is missing on this host. Install its package`);
  }
  return problems;
}

/** Creates each collation, and compares its version with the source's. One with a null version only has to exist. */
async function collationProblems(collations: Requirements["collations"], query: ScratchQuery): Promise<string[]> {
  const problems: string[] = [];
  for (const [index, { provider, locale, version }] of collations.entries()) {
    // As in pg_collation.collprovider. ICU does not support SQL_ASCII, so it is tested in the UTF8 database.
    const isIcu = provider === "i";
    const localVersion = await query(
      isIcu ? "postgres" : "ascii",
      `CREATE COLLATION public.c${index} (provider = ${isIcu ? "icu" : "libc"}, locale = ${quoteLiteral(locale)})`,
      `SELECT collversion AS found FROM pg_catalog.pg_collation WHERE collname = 'c${index}'`,
    );
    if (localVersion === null) {
      problems.push(`The source server uses the locale ${locale}, which is missing on this host. Generate the locale`);
    } else if (version !== null && localVersion !== version) {
      problems.push(
        `Collation ${locale} has version ${version || "none"} on the source server but ${localVersion || "none"} on ` +
          "this host, so text indexes could return wrong results. " +
          "Use the same operating system release, or migrate with logical replication",
      );
    }
  }
  return problems;
}
