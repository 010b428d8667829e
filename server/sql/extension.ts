/**
 * Installs the extension: its files in PostgreSQL's share directory, and its functions in a database. If the node may
 * not write those files, the same functions are created as plain SQL.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, readTextFileIfExists } from "../../base/mod.ts";
import { type DedicatedConnection, type Instance, InstanceError } from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION, extensionFiles, plainSql } from "../../pg/sql/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import type { ExtensionJson } from "./schemas.ts";

/** How long a statement about the extension may take. */
export const STATEMENT_TIMEOUT_MS = 30_000;
/** How long to wait for the locks of other sessions. */
export const LOCK_TIMEOUT = "5s";

/** Whether the files of this version, or of a newer one, are in place. `version` is null if there are none. */
type ExtensionFilesResult = ExtensionJson["files"];

/**
 * Compares versions number by number: negative if `a` is older, positive if it is newer.
 *
 * @example Usage
 * ```ts
 * import { compareVersions } from "./extension.ts";
 *
 * if (compareVersions("1.9", "1.10") >= 0) throw new Error("1.9 is older");
 * ```
 */
export function compareVersions(a: string, b: string): number {
  const left = a.split(".").map(Number);
  const right = b.split(".").map(Number);
  for (let i = 0; i < Math.max(left.length, right.length); i++) {
    const difference = (left[i] ?? 0) - (right[i] ?? 0);
    if (difference !== 0) return difference;
  }
  return 0;
}

/**
 * Writes the extension's files to a directory. Several nodes may share it, so files are replaced atomically, the
 * control file last, and a newer version is kept.
 */
export async function writeExtensionFiles(directory: string): Promise<ExtensionFilesResult> {
  const controlFile = await readTextFileIfExists(join(directory, "pgraft.control"));
  const version = /^default_version\s*=\s*'([\d.]+)'/m.exec(controlFile ?? "")?.[1];
  if (version !== undefined && compareVersions(version, EXTENSION_VERSION) > 0) {
    return { kind: "newer", directory, version };
  }
  try {
    for (const { name, text } of extensionFiles().toReversed()) await replaceFile(join(directory, name), text);
    return { kind: "installed", directory, version: EXTENSION_VERSION };
  } catch (error) {
    const why = messageOf(error);
    return { kind: "not_writable", directory, why, version: version ?? null };
  }
}

/** Replaces a file atomically, unless it already has this text. */
async function replaceFile(path: string, text: string): Promise<void> {
  if (await readTextFileIfExists(path) === text) return;
  const draft = `${path}.${crypto.randomUUID()}.new`;
  try {
    await Deno.writeTextFile(draft, text, { createNew: true, mode: 0o644 });
    // The server's user must be able to read the file, regardless of the umask.
    await Deno.chmod(draft, 0o644);
    await Deno.rename(draft, path);
  } catch (error) {
    await Deno.remove(draft).catch(logAtDebug("A draft of the extension was not removed"));
    throw error;
  }
}

/** The result of creating the functions in a database. The form `plain` is for a server that lacks the files. */
type ExtensionCreateResult = Pick<ExtensionJson, "action" | "form" | "version">;

interface InstalledState {
  readonly inRecovery: boolean;
  readonly extension: string | null;
  readonly offered: string | null;
  /** The body of the function that returns the version of a plain SQL installation. */
  readonly plain: string | null;
}

/**
 * Reads only the catalogs, because the database's owner is not trusted. Lookalike functions that no superuser owns
 * count as absent, and the scripts refuse to install beside them.
 */
const INSTALLED_STATE_QUERY = `
select pg_catalog.pg_is_in_recovery() as "inRecovery",
  (select extversion from pg_catalog.pg_extension where extname = 'pgraft') as extension,
  (select default_version from pg_catalog.pg_available_extensions where name = 'pgraft') as offered,
  (select p.prosrc from pg_catalog.pg_proc as p
     join pg_catalog.pg_namespace as n on n.oid = p.pronamespace
     join pg_catalog.pg_roles as r on r.oid = p.proowner
     join pg_catalog.pg_roles as o on o.oid = n.nspowner
   where n.nspname = 'pgraft' and p.proname = '_schema_version' and p.pronargs = 0
     and r.rolsuper and o.rolsuper) as plain`;

/**
 * Installs the extension's files on this node and, where its server is the primary, creates the functions in a
 * database.
 *
 * @throws {Problem} If PostgreSQL rejects the installation.
 */
export async function installExtension(
  instance: Instance,
  database: string,
): Promise<ExtensionCreateResult & { readonly files: ExtensionFilesResult }> {
  const files = await installFilesForInstance(instance);
  try {
    const connection = await instance.open({
      timeoutMs: STATEMENT_TIMEOUT_MS,
      database,
      // Do not wait for standbys: if a failover loses this commit, the next primary installs again.
      settings: { synchronous_commit: "local", lock_timeout: LOCK_TIMEOUT },
    });
    const result = await createIfMissing(connection).finally(() => connection.end());
    return { files, ...result };
  } catch (error) {
    if (!(error instanceof InstanceError)) throw error;
    throw new Problem("conflict", error.message, { cause: error });
  }
}

/** Installs the extension's files where this node's server looks for them. */
export async function installFilesForInstance(instance: Instance): Promise<ExtensionFilesResult> {
  const rows = await instance.query<{ setting: string }>(
    "select setting from pg_catalog.pg_config where name = 'SHAREDIR'",
  );
  const shareDir = rows[0]?.setting ?? "";
  if (shareDir.startsWith("/")) return await writeExtensionFiles(join(shareDir, "extension"));
  const why = "The server does not say where it looks for extensions";
  return { kind: "not_writable", directory: shareDir, why, version: null };
}

async function createIfMissing(connection: DedicatedConnection): Promise<ExtensionCreateResult> {
  const [installed] = await connection.run<InstalledState>(INSTALLED_STATE_QUERY, [], STATEMENT_TIMEOUT_MS);
  if (!installed || installed.inRecovery) return { action: "standby", form: null, version: null };
  if (installed.extension !== null) return acceptInstalled("extension", installed.extension);
  if (installed.plain !== null) {
    const version = /'([\d.]+)'/.exec(installed.plain)?.[1] ?? "0";
    return acceptInstalled("plain", version);
  }
  const version = EXTENSION_VERSION;
  const isOffered = installed.offered !== null && compareVersions(installed.offered, version) >= 0;
  await connection.run(
    isOffered ? `CREATE EXTENSION pgraft VERSION '${version}'` : plainSql(),
    [],
    STATEMENT_TIMEOUT_MS,
  );
  return { action: "created", form: isOffered ? "extension" : "plain", version };
}

/** Accepts an existing installation of this version or a newer one. Throws for an older one. */
function acceptInstalled(form: "extension" | "plain", version: string): ExtensionCreateResult {
  const order = compareVersions(version, EXTENSION_VERSION);
  if (order >= 0) return { action: order > 0 ? "newer" : "current", form, version };
  const drop = form === "plain" ? "SCHEMA pgraft CASCADE" : "EXTENSION pgraft";
  throw new Problem(
    "conflict",
    `The database has version ${version} of the extension, which this pgraft cannot update: run DROP ${drop}, and install it again`,
  );
}
