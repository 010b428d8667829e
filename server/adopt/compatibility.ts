/** Whether this machine can run a physical copy of a server that ran on another. */
import { dirname, isAbsolute, join } from "node:path";
import { canChange, destroyPath, formatRoundedBytes, listNames, pathExists, quoteLiteral } from "../../base/mod.ts";
import { type Binaries, freeBytesAt, parseMountPoints, runSingle } from "../../pg/instance/mod.ts";
import { runOnMember } from "./machine.ts";
import type { ServerFacts } from "./messages.ts";

/** Beyond the size of the data: for the WAL of the copy, and for growth meanwhile. */
const SPARE = { share: 0.1, bytes: 256 * 2 ** 20 };

type Needs = ServerFacts["needs"];

async function nearestDirectory(path: string): Promise<string> {
  return await pathExists(path) ? path : await nearestDirectory(dirname(path));
}

/** Says what keeps the data directory and the tablespaces from taking a copy. Directories on one disk share its room. */
export async function roomProblems({ bytes, tablespaces }: Needs, dataDir: string): Promise<string[]> {
  const problems: string[] = [];
  const mounts = parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo"));
  if (await pathExists(dataDir) && mounts.includes(await Deno.realPath(dataDir))) {
    problems.push(`${dataDir} is a mount point, and a copy is made beside its directory: choose a directory inside it`);
  }
  const disks = new Map<number, { readonly path: string; readonly bytes: number }>();
  for (const one of [{ location: dataDir, bytes }, ...tablespaces]) {
    const path = await nearestDirectory(one.location);
    if (one.location !== dataDir && !canChange(path)) {
      problems.push(`The source has a tablespace in ${one.location}: make that directory here, for PostgreSQL's user`);
    } else if ((await listNames(one.location)).length > 0) {
      problems.push(`${one.location} is not empty, and the copy goes there: move its content away`);
    }
    const { dev } = await Deno.stat(path);
    disks.set(dev, { path, bytes: one.bytes + (disks.get(dev)?.bytes ?? 0) });
  }
  for (const { path, bytes } of disks.values()) {
    const [needed, free] = [bytes * (1 + SPARE.share) + SPARE.bytes, await freeBytesAt(path)];
    if (free >= needed) continue;
    const [has, needs] = [free, needed].map(formatRoundedBytes);
    problems.push(`The disk of ${path} has ${has} free, and the copy needs ${needs}: make room`);
  }
  return problems;
}

/** Says which libraries are missing, and which locales are missing or sort in another way. It asks an empty database. */
export async function programProblems({ libraries, collations }: Needs, binaries: Binaries): Promise<string[]> {
  const scratch = await Deno.makeTempDir({ prefix: "pgraft-check-" });
  const ask = async (database: string, ...statements: string[]): Promise<string | null> => {
    const { code, stdout } = await runSingle(binaries, scratch, statements, new Map([["fsync", "off"]]), database);
    return code === 0 ? /found = "(.*)"\t/.exec(stdout)?.[1] ?? "" : null;
  };
  try {
    await runOnMember(join(binaries.dir, "initdb"), [
      "-D",
      scratch,
      "--no-sync",
      "--auth=reject",
      "--encoding=UTF8",
      "--locale=C",
    ]);
    const libraryDir = await ask(
      "postgres",
      // It takes the C library's locales of all encodings.
      "CREATE DATABASE ascii ENCODING 'SQL_ASCII' TEMPLATE template0",
      "SELECT setting AS found FROM pg_catalog.pg_config WHERE name = 'PKGLIBDIR'",
    ) ?? "";
    const problems: string[] = [];
    for (const library of libraries) {
      const path = isAbsolute(library) ? library : join(libraryDir, library.replace("$libdir/", ""));
      if (await pathExists(path) || await pathExists(`${path}.so`)) continue;
      problems.push(`The source uses the library ${library}, which is missing here: install its package`);
    }
    for (const [at, { provider, locale, version }] of collations.entries()) {
      const [database, library] = provider === "i" ? ["postgres", "icu"] : ["ascii", "libc"];
      const found = await ask(
        database,
        `CREATE COLLATION public.c${at} (provider = ${library}, locale = ${quoteLiteral(locale)})`,
        `SELECT collversion AS found FROM pg_catalog.pg_collation WHERE collname = 'c${at}'`,
      );
      if (found === null) problems.push(`The source uses the locale ${locale}, which is missing here: generate it`);
      if (found === null || version === null || found === version) continue;
      problems.push(
        `The collation ${locale} has version ${version || "none"} on the source and ${found || "none"} here, ` +
          "so indexes on text would give wrong answers: " +
          "use the source's release of the operating system, or move in with a subscription",
      );
    }
    return [...new Set(problems)];
  } finally {
    await destroyPath(scratch, { kind: "scratch" });
  }
}
