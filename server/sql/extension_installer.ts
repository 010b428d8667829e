/**
 * Installs the extension automatically, in the background. Every node installs the files, because any may become the
 * primary. Failures are logged and retried, and never stop the node.
 *
 * @module
 */
import { backoffMs, messageOf, TaskQueue } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { EXTENSION_VERSION } from "../../pg/sql/mod.ts";
import { ownOpenEpoch } from "../ha/state.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { installExtension, installFilesForInstance, LOCK_TIMEOUT, STATEMENT_TIMEOUT_MS } from "./extension.ts";
import { CONTROL_DATABASE } from "./schemas.ts";

/** The delay after a primary opens, so that clients are served first. */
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

/** Keeps the extension's files in place, and creates the extension in the control database on each new primary. */
export class ExtensionInstaller {
  readonly #tasks: TaskQueue;
  /** The last epoch in which this node, as the primary, has ensured that the extension exists. */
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
        const fields: Record<string, unknown> = { version, form, database: CONTROL_DATABASE };
        if (files.kind === "not_writable") fields.why = files.why;
        LOG.info("The extension was created", fields);
      }
      await this.instance.query(CREATE_PG_STAT_STATEMENTS, [], {
        connection: "auxiliary",
        timeoutMs: STATEMENT_TIMEOUT_MS,
      });
      this.#doneEpoch = epoch;
      this.#failures = 0;
    } catch (error) {
      LOG.warning("Could not install the extension; retrying", { reason: messageOf(error) });
      this.#failures += 1;
      this.#tasks.after(backoffMs(this.#failures, RETRY), this.#create);
    }
  };

  readonly #installFiles = async (): Promise<void> => {
    if (this.#hasFiles) return;
    try {
      const { kind, directory, version } = await installFilesForInstance(this.instance);
      this.#hasFiles = true;
      if (kind !== "not_writable") return;
      const hint = `as root, run pgraft ctl functions files ${directory}`;
      if (version === null) {
        LOG.info(`The functions are made as plain SQL: this node may not put the extension's files in place; ${hint}`);
      } else {
        LOG.warning(
          `The extension's files are of version ${version}, and this node may not replace them by those of ${EXTENSION_VERSION}; ${hint}`,
        );
      }
    } catch (error) {
      LOG.debug("Could not install the extension's files yet", { reason: messageOf(error) });
    }
  };
}
