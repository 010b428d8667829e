import { join } from "node:path";
import { backoffMs, messageOf, readTextFileIfExists, TaskQueue } from "../../base/mod.ts";
import { type DedicatedConnection, type Instance, InstanceError } from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION, extensionFiles, plainSql } from "../../pg/sql/mod.ts";
import { ownOpenEpoch } from "../ha/state.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { CONTROL_DATABASE, type ExtensionJson } from "./schemas.ts";

/** How long a statement about the extension may take. */
const STATEMENT_TIMEOUT_MS = 30_000;
/** How long to wait for the locks of other sessions. */
const LOCK_TIMEOUT = "5s";

/** The delay after a primary opens, so that clients are served first. */
const DELAY_MS = 300;
/** The retry delay. It doubles with each failure. */
const RETRY = { firstMs: 1000, maxMs: 60_000 };

const LOG = logger("extension");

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
  const [left, right] = [a, b].map((text) => text.split(".").map(Number));
  for (let i = 0; i < Math.max(left?.length ?? 0, right?.length ?? 0); i++) {
    const difference = (left?.[i] ?? 0) - (right?.[i] ?? 0);
    if (difference !== 0) return difference;
  }
  return 0;
}

/**
 * Writes the extension's files to a directory. Several nodes may share it, so files are replaced atomically, the
 * control file last, and a newer version is kept.
 */
export async function writeExtensionFiles(directory: string): Promise<ExtensionFilesResult> {
  const there = await readTextFileIfExists(join(directory, "pgraft.control"));
  const version = /^default_version\s*=\s*'([\d.]+)'/m.exec(there ?? "")?.[1];
  if (version !== undefined && compareVersions(version, EXTENSION_VERSION) > 0) {
    return { kind: "newer", directory, version };
  }
  try {
    for (const { name, text } of extensionFiles().toReversed()) await replace(join(directory, name), text);
    return { kind: "installed", directory, version: EXTENSION_VERSION };
  } catch (error) {
    const why = messageOf(error);
    return { kind: "not_writable", directory, why, version: version ?? null };
  }
}

async function replace(path: string, text: string): Promise<void> {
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
 * Installs the extension's files on this node and, where its server is the primary, makes the functions in a database.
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
    return { files, ...await createIfMissing(connection).finally(() => connection.end()) };
  } catch (error) {
    if (!(error instanceof InstanceError)) throw error;
    throw new Problem("conflict", error.message, { cause: error });
  }
}

/** Installs the extension's files where this node's server looks for them. */
async function installFilesForInstance(instance: Instance): Promise<ExtensionFilesResult> {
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

function acceptInstalled(form: "extension" | "plain", version: string): ExtensionCreateResult {
  const age = compareVersions(version, EXTENSION_VERSION);
  if (age >= 0) return { action: age > 0 ? "newer" : "current", form, version };
  const drop = form === "plain" ? "SCHEMA pgraft CASCADE" : "EXTENSION pgraft";
  throw new Problem(
    "conflict",
    `The database has version ${version} of the extension, which this pgraft cannot update: run DROP ${drop}, and install it again`,
  );
}

/** The library's view shows all databases, so one extension is enough for the page. */
const CREATE_STATEMENTS = `
do $$ begin
  if pg_catalog.current_setting('shared_preload_libraries') ~ 'pg_stat_statements'
    and pg_catalog.to_regnamespace('public') is not null then
    set local synchronous_commit = local;
    set local lock_timeout = '${LOCK_TIMEOUT}';
    create extension if not exists pg_stat_statements schema public;
  end if;
end $$`;

/** Keeps the extension's files in place, and creates the extension in the control database on each new primary. */
export class ExtensionInstaller {
  readonly #tasks: TaskQueue;
  #doneEpoch = 0;
  #failures = 0;
  #hasFiles = false;

  constructor(private readonly node: LocalNode, private readonly instance: Instance) {
    this.#tasks = new TaskQueue(node.clock, node.scope);
  }

  /** Called when the primary may have changed. */
  groupChanged(): void {
    if (ownOpenEpoch(this.node) > this.#doneEpoch) this.#tasks.after(DELAY_MS, this.#create);
  }

  /** Called when the server responds, so that the extension's files can be installed. */
  serverSeen(): void {
    if (!this.#hasFiles) this.#tasks.after(0, this.#installFiles);
  }

  readonly #create = async (): Promise<void> => {
    const epoch = ownOpenEpoch(this.node);
    if (epoch <= this.#doneEpoch) return;
    try {
      const { action, form, version, files } = await installExtension(this.instance, CONTROL_DATABASE);
      if (action === "standby") throw new Error("The server is still a standby");
      if (action === "created") {
        LOG.info("The extension was created", {
          version,
          form,
          database: CONTROL_DATABASE,
          ...files.kind === "not_writable" && { why: files.why },
        });
      }
      await this.instance.query(CREATE_STATEMENTS, [], { connection: "waits", timeoutMs: STATEMENT_TIMEOUT_MS });
      this.#doneEpoch = epoch;
      this.#failures = 0;
    } catch (error) {
      LOG.warning("Could not install the extension; retrying", { reason: messageOf(error) });
      this.#tasks.after(backoffMs(++this.#failures, RETRY), this.#create);
    }
  };

  readonly #installFiles = async (): Promise<void> => {
    if (this.#hasFiles) return;
    try {
      const { kind, directory, version } = await installFilesForInstance(this.instance);
      this.#hasFiles = true;
      if (kind !== "not_writable") return;
      const way = `as root, run pgraft ctl functions files ${directory}`;
      if (version === null) {
        LOG.info(`The functions are made as plain SQL: this node may not put the extension's files in place; ${way}`);
      } else {LOG.warning(
          `The extension's files are of version ${version}, and this node may not replace them by those of ${EXTENSION_VERSION}; ${way}`,
        );}
    } catch (error) {
      LOG.debug("Could not install the extension's files yet", { reason: messageOf(error) });
    }
  };
}
