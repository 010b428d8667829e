import * as v from "valibot";
import { messageOf, openSocketPath } from "../../base/mod.ts";
import { createInstance, type Instance } from "../../pg/instance/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { instanceOptions, resolveNodeBinaries } from "../postgres/mod.ts";
import { CLUSTER_RESPONSE, type ClusterJson } from "../schemas/mod.ts";
import { lockDataDirectory, signalNode } from "./process_control.ts";

/** How long a command waits for a node that is starting, or for another command. */
const LOCK_TIMEOUT_MS = 30_000;
const STATUS_TIMEOUT_MS = 10_000;

/** Locks the node's data directory for a command. */
export async function lockLocalNode({ node }: NodeConfig): Promise<Disposable> {
  const lock = await lockDataDirectory(
    node.dataDir,
    AbortSignal.timeout(LOCK_TIMEOUT_MS),
  );
  if (lock !== null) return lock;
  throw new Error(
    `There is no node in ${node.dataDir}, or this user cannot open it`,
  );
}

/** Queries the node on this machine over its socket. Returns null if it does not run. */
export async function queryLocalNode<S extends v.GenericSchema>(
  { api }: NodeConfig,
  schema: S,
  path: string,
): Promise<v.InferOutput<S> | null> {
  using socket = openSocketPath(api.socket);
  using client = Deno.createHttpClient({
    proxy: { transport: "unix", path: socket.path },
  });
  const signal = AbortSignal.timeout(STATUS_TIMEOUT_MS);
  const response = await fetch(`http://localhost${path}`, { client, signal })
    .catch((error) => {
      if (!signal.aborted) return null;
      throw new Error(
        `The node does not answer at ${api.socket}: ${messageOf(error)}`,
      );
    });
  if (response === null) return null;
  const body = await response.json();
  if (response.ok) return v.parse(schema, body);
  throw new Error(
    `The node answers ${path} with status ${response.status}: try again`,
  );
}

/** Returns the cluster as the node on this machine sees it; null if the node does not run. */
export function queryLocalCluster(
  config: NodeConfig,
): Promise<ClusterJson | null> {
  return queryLocalNode(config, CLUSTER_RESPONSE, "/v1/cluster");
}

/** Stops the PostgreSQL of a node that does not run. Returns the instance, or null for a witness. */
export async function stopLocalPostgres(
  config: NodeConfig,
  warn: (message: string) => void,
): Promise<Instance | null> {
  if (!config.postgresql.managed) return null;
  const binaries = await resolveNodeBinaries(config, () => Promise.resolve());
  const instance = createInstance(
    instanceOptions(config, {
      binaries,
      log: (_level, message) => warn(message),
    }),
  );
  if (await instance.isOccupied()) await instance.stop("fast");
  return instance;
}

/**
 * Stops the node on this machine, and waits until it has stopped.
 *
 * @param config The node's configuration.
 * @param options With `postgres`, PostgreSQL stops whatever `on_stop` says, also if the node is not running.
 * @returns What was done, one sentence for each line.
 */
export async function stopLocalNode(
  config: NodeConfig,
  { postgres }: { readonly postgres: boolean },
): Promise<string[]> {
  const { node: { id, dataDir }, postgresql: { managed, onStop } } = config;
  using _lock = await lockLocalNode(config);
  const wasRunning = await signalNode(
    dataDir,
    postgres ? "stop_postgres" : "stop",
  );
  const lines = [
    `Node ${id} ${wasRunning ? "has stopped" : "was not running"}`,
  ];
  if (!managed) return lines;
  if (!postgres && onStop === "keep") {
    return [
      ...lines,
      "PostgreSQL is left as it is: pgraft stop --postgres stops it",
    ];
  }
  await stopLocalPostgres(config, (line) => lines.push(line));
  return [...lines, "PostgreSQL is stopped"];
}
