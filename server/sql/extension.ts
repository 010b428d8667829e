/**
 * Creates the extension in a database. If the server lacks its files (see extension_files.ts), the same functions are
 * created as plain SQL.
 *
 * @module
 */
import { type DedicatedConnection, type Instance, InstanceError } from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION, plainSql } from "../../pg/sql/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import { compareVersions, type ExtensionFilesResult, installFilesForInstance } from "./extension_files.ts";
import type { ExtensionJson } from "./schemas.ts";

/** How long a statement about the extension may take. */
export const STATEMENT_TIMEOUT_MS = 30_000;
/** How long to wait for the locks of other sessions. */
export const LOCK_TIMEOUT = "5s";

/** The result of creating the functions in a database. The form `plain` is for a server that lacks the files. */
type ExtensionCreateResult = Pick<ExtensionJson, "action" | "version"> & {
  readonly form: ExtensionJson["installed_as"];
};

interface InstalledState {
  readonly inRecovery: boolean;
  /** The version of the extension in this database. */
  readonly extension: string | null;
  /** The version whose files the server has. */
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
     join pg_catalog.pg_roles as function_owner on function_owner.oid = p.proowner
     join pg_catalog.pg_roles as schema_owner on schema_owner.oid = n.nspowner
   where n.nspname = 'pgraft' and p.proname = '_schema_version' and p.pronargs = 0
     and function_owner.rolsuper and schema_owner.rolsuper) as plain`;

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

async function createIfMissing(connection: DedicatedConnection): Promise<ExtensionCreateResult> {
  const [installed] = await connection.run<InstalledState>(INSTALLED_STATE_QUERY, [], STATEMENT_TIMEOUT_MS);
  // A standby is read-only, and receives the functions through replication.
  if (!installed || installed.inRecovery) return { action: "standby", form: null, version: null };
  if (installed.extension !== null) return acceptInstalled("extension", installed.extension);
  if (installed.plain !== null) {
    // The version is a literal in the function's body. Without one, the installation is rejected as too old.
    const version = /'([\d.]+)'/.exec(installed.plain)?.[1] ?? "0";
    return acceptInstalled("plain", version);
  }

  const version = EXTENSION_VERSION;
  const isOffered = installed.offered !== null && compareVersions(installed.offered, version) >= 0;
  const form = isOffered ? "extension" : "plain";
  const sql = isOffered ? `CREATE EXTENSION pgraft VERSION '${version}'` : plainSql();
  await connection.run(sql, [], STATEMENT_TIMEOUT_MS);
  return { action: "created", form, version };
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
