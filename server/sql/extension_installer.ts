/**
 * Installs the extension automatically, in the background. Every node installs the files, because any may become the
 * primary. Each new primary creates the extension and pg_stat_statements in the `postgres` database, unless they exist.
 * Failures are logged and retried, and never stop the node.
 *
 * @module
 */
import { backoffMs, messageOf, TaskQueue } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION } from "../../pg/sql/mod.ts";
import { ownOpenEpoch } from "../ha/state.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { installExtension, LOCK_TIMEOUT, STATEMENT_TIMEOUT_MS } from "./extension.ts";
import { type ExtensionFilesResult, installFilesForInstance } from "./extension_files.ts";
import { CONTROL_DATABASE } from "./schemas.ts";

/** The delay after a new primary begins to accept writes, so that clients are served first. */
const DELAY_MS = 300;
/** The retry delay. It doubles with each failure. */
const RETRY = { firstMs: 1000, maxMs: 60_000 };
const LOG = logger("extension");

/** Creates pg_stat_statements for the web UI, if its library is loaded. Its view covers all databases. */
const CREATE_PG_STAT_STATEMENTS = `
do $$ begin
  if pg_catalog.current_setting('shared_preload_libraries') ~ 'pg_stat_statements'
    and pg_catalog.to_regnamespace('public') is not null then
    set local synchronous_commit = local;
    set local lock_timeout = '${LOCK_TIMEOUT}';
    create extension if not exists pg_stat_statements schema public;
  end if;
end $$`;

/** Schedules the two installation tasks. They are fields, because the queue recognizes a task by its identity. */
export class ExtensionInstaller {
  readonly #tasks: TaskQueue;
  /**
   * The last epoch in which this node has ensured that the extensions exist. `ownOpenEpoch` is 0 unless this node is
   * the writable primary, so on other nodes it never exceeds this.
   */
  #ensuredEpoch = 0;
  #consecutiveFailures = 0;
  /** Whether the files were written, or found to be unwritable. Neither needs a retry. */
  #hasCheckedFiles = false;

  constructor(private readonly node: LocalNode, private readonly instance: Instance) {
    this.#tasks = new TaskQueue(node.clock, node.scope);
  }

  /** Schedules the creation of the extensions if this node has become the primary. */
  onClusterChange(): void {
    if (ownOpenEpoch(this.node) > this.#ensuredEpoch) this.#tasks.after(DELAY_MS, this.#ensureExtensions);
  }

  /** Schedules the installation of the files. Only a running server can say where they belong. */
  onServerRunning(): void {
    if (!this.#hasCheckedFiles) this.#tasks.after(0, this.#ensureFiles);
  }

  readonly #ensureExtensions = async (): Promise<void> => {
    const epoch = ownOpenEpoch(this.node);
    if (epoch <= this.#ensuredEpoch) return;
    try {
      await createPgraftExtension(this.instance);
      await createPgStatStatements(this.instance);
      this.#ensuredEpoch = epoch;
      this.#consecutiveFailures = 0;
    } catch (error) {
      LOG.warning("extension_install_failed", "Could not install the extension, will retry", {
        reason: messageOf(error),
      });
      this.#consecutiveFailures += 1;
      this.#tasks.after(backoffMs(this.#consecutiveFailures, RETRY), this.#ensureExtensions);
    }
  };

  readonly #ensureFiles = async (): Promise<void> => {
    if (this.#hasCheckedFiles) return;
    try {
      const files = await installFilesForInstance(this.instance);
      this.#hasCheckedFiles = true;
      if (files.kind === "not_writable") logUnwritableFiles(files);
    } catch (error) {
      // The next call of onServerRunning() retries.
      LOG.debug("Could not install the extension's files yet", { reason: messageOf(error) });
    }
  };
}

async function createPgraftExtension(instance: Instance): Promise<void> {
  const { action, form, version, files } = await installExtension(instance, CONTROL_DATABASE);
  if (action === "standby") throw new Error("The server is still a standby");
  if (action !== "created") return;

  const fields: Record<string, unknown> = { version, form, database: CONTROL_DATABASE };
  if (files.kind === "not_writable") fields.reason = files.reason;
  LOG.info("extension_created", "Created the extension", fields);
}

async function createPgStatStatements(instance: Instance): Promise<void> {
  await instance.query(CREATE_PG_STAT_STATEMENTS, [], {
    connection: "auxiliary",
    timeoutMs: STATEMENT_TIMEOUT_MS,
  });
}

function logUnwritableFiles({ directory, version }: ExtensionFilesResult): void {
  const hint = `as root, run pgraft ctl sql functions files ${directory}`;
  if (version === null) {
    LOG.info("extension_files_missing", "Extension files are not installed, creating plain SQL functions", { hint });
  } else {
    LOG.warning("extension_files_outdated", "Could not update the extension files", {
      installed_version: version,
      expected_version: EXTENSION_VERSION,
      hint,
    });
  }
}
