/**
 * `pgraft stop`. PostgreSQL can outlive its node, so the command also works when only PostgreSQL is still running.
 *
 * @module
 */
import { plainTextLog } from "../../../base/mod.ts";
import { createInstance, type Instance } from "../../../pg/instance/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { signalNode } from "../../platform/os/node_lock.ts";
import { findDataBinaries } from "../../postgres/binaries.ts";
import { instanceOptions } from "../../postgres/options.ts";
import { readEjectionStage } from "./ejected.ts";
import { lockLocalNode } from "./node_access.ts";

/**
 * Stops the node on this machine, waits for it, and returns what was done, one sentence per line. With `postgres`,
 * PostgreSQL stops whatever `on_stop` says, even if the node is not running.
 */
export async function stopLocalNode(
  config: NodeConfig,
  { postgres }: { readonly postgres: boolean },
): Promise<string[]> {
  const { name, dataDir } = config.node;
  const { managed, onStop } = config.postgresql;
  using _lock = await lockLocalNode(config);
  const wasRunning = await signalNode(dataDir, postgres ? "stop_postgres" : "stop");
  const lines = [wasRunning ? `${name} has stopped` : `${name} was not running`];
  if (!managed) return lines;
  if (await readEjectionStage(config) === "done") {
    return [...lines, "This node was ejected, so pgraft no longer manages PostgreSQL. Stop it with pg_ctl"];
  }
  if (!postgres && onStop === "keep") {
    return [...lines, "PostgreSQL was not stopped. To stop it, run pgraft stop --postgres"];
  }

  const { messages } = await stopLocalPostgres(config);
  lines.push(...messages);
  if (!wasRunning && config.backup.repository !== null) {
    lines.push("If PostgreSQL was running as the primary, its remaining WAL will be archived at the next start");
  }
  return [...lines, "PostgreSQL is stopped"];
}

interface StoppedPostgres {
  /** Null on a witness. */
  readonly instance: Instance | null;
  /** The instance's log, for the command to print. Later operations on the instance add to it. */
  readonly messages: readonly string[];
}

/** Stops PostgreSQL if it is running. The node must be stopped, or it would start PostgreSQL again. */
export async function stopLocalPostgres(config: NodeConfig): Promise<StoppedPostgres> {
  const messages: string[] = [];
  if (!config.postgresql.managed) return { instance: null, messages };

  const binaries = await findDataBinaries(config, () => Promise.resolve());
  const options = instanceOptions(config, { binaries, log: plainTextLog((message) => messages.push(message)) });
  const instance = await createInstance(options);
  if (instance.processes.isOccupied()) await instance.stop("fast");
  return { instance, messages };
}
