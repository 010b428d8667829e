import {
  type DedicatedConnection,
  type Instance,
  InstanceError,
} from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION, plainSql } from "../../pg/sql/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  compareVersions,
  type ExtensionFilesResult,
  installExtensionFiles,
} from "./extension_files.ts";

/** How long a statement about the extension may take. */
const STATEMENT_TIMEOUT_MS = 30_000;
/** How long to wait for the locks of other sessions. */
const LOCK_TIMEOUT = "5s";

/** The result of creating the functions in a database. */
export interface ExtensionCreateResult {
  readonly action: "created" | "current" | "newer" | "standby";
  /** `plain` is the fallback to plain SQL if the server lacks the extension's files. */
  readonly form: "extension" | "plain" | null;
  readonly version: string | null;
}

/** The result of installing both the files and the functions. */
export interface ExtensionInstallResult extends ExtensionCreateResult {
  readonly files: ExtensionFilesResult;
  readonly database: string;
}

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
 * Installs the extension's files on this node and, where its server is the primary, makes the
 * functions in a database.
 *
 * @param instance This node's PostgreSQL.
 * @param database The database's name.
 * @throws {Problem} If PostgreSQL rejects the installation.
 */
export async function installExtension(
  instance: Instance,
  database: string,
): Promise<ExtensionInstallResult> {
  const files = await installFilesForInstance(instance);
  try {
    return { files, database, ...await create(instance, database) };
  } catch (error) {
    if (!(error instanceof InstanceError)) throw error;
    throw new Problem("conflict", error.message, { cause: error });
  }
}

/** Installs the extension's files where this node's server looks for them. */
export async function installFilesForInstance(
  instance: Instance,
): Promise<ExtensionFilesResult> {
  const rows = await instance.query<{ setting: string }>(
    "select setting from pg_catalog.pg_config where name = 'SHAREDIR'",
  );
  const shareDir = rows[0]?.setting ?? "";
  if (shareDir.startsWith("/")) return await installExtensionFiles(shareDir);
  const why = "The server does not say where it looks for extensions";
  return { kind: "not_writable", directory: shareDir, why, version: null };
}

async function create(
  instance: Instance,
  database: string,
): Promise<ExtensionCreateResult> {
  const connection = await instance.open({
    timeoutMs: STATEMENT_TIMEOUT_MS,
    database,
    // Do not wait for standbys: if a failover loses this commit, the next primary installs again.
    settings: { synchronous_commit: "local", lock_timeout: LOCK_TIMEOUT },
  });
  try {
    return await createIfMissing(connection);
  } finally {
    await connection.end();
  }
}

async function createIfMissing(
  connection: DedicatedConnection,
): Promise<ExtensionCreateResult> {
  const run = (sql: string): Promise<unknown[]> =>
    connection.run(sql, [], STATEMENT_TIMEOUT_MS);
  const [installed] = await connection.run<InstalledState>(
    INSTALLED_STATE_QUERY,
    [],
    STATEMENT_TIMEOUT_MS,
  );
  if (!installed || installed.inRecovery) {
    return { action: "standby", form: null, version: null };
  }
  if (installed.extension !== null) {
    return acceptInstalled("extension", installed.extension);
  }
  if (installed.plain !== null) {
    const version = /'([\d.]+)'/.exec(installed.plain)?.[1] ?? "0";
    return acceptInstalled("plain", version);
  }
  const version = EXTENSION_VERSION;
  const isOffered = installed.offered !== null &&
    compareVersions(installed.offered, version) >= 0;
  await run(
    isOffered ? `CREATE EXTENSION pgraft VERSION '${version}'` : plainSql(),
  );
  return {
    action: "created",
    form: isOffered ? "extension" : "plain",
    version,
  };
}

function acceptInstalled(
  form: "extension" | "plain",
  version: string,
): ExtensionCreateResult {
  const age = compareVersions(version, EXTENSION_VERSION);
  if (age >= 0) return { action: age > 0 ? "newer" : "current", form, version };
  const drop = form === "plain" ? "SCHEMA pgraft CASCADE" : "EXTENSION pgraft";
  throw new Problem(
    "conflict",
    `The database has version ${version} of the extension, which this pgraft cannot update: run DROP ${drop}, and install it again`,
  );
}
