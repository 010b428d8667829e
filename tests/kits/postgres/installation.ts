import { readFile, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { writeExtensionFiles } from "../../../server/sql/extension_files.ts";
import { tryTool } from "../programs.ts";

export interface InstallationOptions {
  /**
   * The bin directory of the PostgreSQL to take.
   *
   * @default {the one that a node finds}
   */
  readonly from?: string;
  /**
   * Whether the installation has the files of the extension `pgraft`.
   *
   * @default {false}
   */
  readonly extension?: boolean;
}

/** These look for the server or for its files beside their real path, so a link would lead back to the original. */
const COPIED = ["postgres", "initdb", "pg_ctl", "pg_config"];

/**
 * Makes a private installation of PostgreSQL, whose extension directory a test or a node may write to.
 *
 * PostgreSQL finds its directories relative to its program. So all paths of the original are repeated below
 * `directory`, which suits every layout.
 *
 * @param directory A new directory, in one that PostgreSQL's user can enter.
 * @param options What to install.
 * @returns The bin directory, for `bin_dir`.
 */
export async function makeInstallation(
  directory: string,
  { from, extension = false }: InstallationOptions = {},
): Promise<string> {
  const found = from ?? (await findBinaries(null)).dir;
  const bin = dirname(await Deno.realPath(join(found, "postgres")));
  const { share, libraries } = await layoutOf(bin);
  const own = (path: string): string => join(directory, path);
  linkEntries(bin, own(bin), (name) => COPIED.includes(name));
  for (const name of COPIED) {
    const path = join(bin, name);
    if (await pathExists(path)) await Deno.copyFile(path, own(path));
  }
  linkEntries(share, own(share), (name) => name === "extension");
  const extensions = join(share, "extension");
  linkEntries(extensions, own(extensions), (name) => name.startsWith("pgraft"));
  linkEntries(libraries, own(libraries), () => false);
  if ((await layoutOf(own(bin))).share === share) {
    for (const name of COPIED) await relocate(own(join(bin, name)), [share, libraries], own);
  }
  if (extension) {
    const result = await writeExtensionFiles(`${own(share)}/extension`);
    if (result.kind === "not_writable") throw new Error(result.reason);
  }
  return own(bin);
}

/** The variable in which the test runner names a directory for the results of initdb. */
export const TEMPLATES_VARIABLE = "TEST_TEMPLATES";

/**
 * Runs initdb once for each set of arguments, and copies its result afterwards. Small WAL segments make clones cheap.
 * With mmap, a killed server leaves its dynamic shared memory in the data directory, not in /dev/shm.
 */
const COPYING_INITDB = String.raw`
[ "$1" = -D ] || exec "$initdb" "$@"
data=$2; shift 2
template=$templates/$(printf '%s\n' "$@" | sed 's/^--pwfile=.*/--pwfile/' | cksum | tr ' ' -)
[ -d "$template" ] && exec cp -a "$template/." "$data"
"$initdb" -D "$data" --wal-segsize=1 "$@" || exit
echo 'dynamic_shared_memory_type = mmap' >>"$data/postgresql.conf"
cp -a "$data" "$template.$$" && { mv -T "$template.$$" "$template" 2>/dev/null || rm -r "$template.$$"; }
`;

/**
 * Makes a bin directory whose initdb copies a data directory that an earlier cluster of this run has made. Those
 * clusters then have one system identifier, and one password of the superuser.
 *
 * @returns The directory; `from` if the test runner keeps no such data directories.
 */
export async function withCopyingInitdb(directory: string, from: string): Promise<string> {
  const templates = Deno.env.get(TEMPLATES_VARIABLE);
  if (templates === undefined) return from;
  linkEntries(from, directory, (name) => name === "initdb");
  const script = join(directory, "initdb");
  await Deno.writeTextFile(script, `#!/bin/sh\ninitdb='${from}/initdb' templates='${templates}'${COPYING_INITDB}`);
  await Deno.chmod(script, 0o755);
  return directory;
}

/**
 * Rewrites directories that are compiled into a program. The builds of conda-forge do not find them relative to the
 * program. Instead, the installer writes them into placeholders that are padded with zeros, and so does this.
 */
async function relocate(program: string, paths: readonly string[], move: (path: string) => string): Promise<void> {
  let content = await readFile(program, "latin1");
  for (const path of paths) {
    const moved = `${move(path)}\0`;
    content = content.replaceAll(path.padEnd(moved.length, "\0"), moved);
  }
  await writeFile(program, content, "latin1");
}

/** The builds from npm have no pg_config. */
async function layoutOf(bin: string): Promise<{ share: string; libraries: string }> {
  // A relocatable build also has the libraries of its programs there.
  const lib = join(bin, "../lib");
  const pgConfig = join(bin, "pg_config");
  if (await pathExists(pgConfig)) {
    const [share, modules] = (await tryTool([pgConfig, "--sharedir", "--pkglibdir"])).stdout.split("\n");
    if (share && modules) {
      return { share, libraries: modules.startsWith(`${lib}/`) ? lib : modules };
    }
  }
  for (const share of [join(bin, "../share"), join(bin, "../share/postgresql")]) {
    if (await pathExists(join(share, "postgres.bki"))) {
      return { share, libraries: lib };
    }
  }
  throw new Error(`The share directory of the PostgreSQL in "${bin}" was not found: install its pg_config`);
}

function linkEntries(from: string, to: string, isLeftOut: (name: string) => boolean): void {
  makeDirectory(to);
  for (const { name } of Deno.readDirSync(from)) {
    if (!isLeftOut(name)) Deno.symlinkSync(join(from, name), join(to, name));
  }
}

/** PostgreSQL's user must be able to enter each new directory, whatever the umask is. */
function makeDirectory(path: string): void {
  try {
    Deno.mkdirSync(path);
    Deno.chmodSync(path, 0o755);
  } catch (error) {
    if (error instanceof Deno.errors.AlreadyExists) return;
    if (!(error instanceof Deno.errors.NotFound)) throw error;
    makeDirectory(dirname(path));
    makeDirectory(path);
  }
}
