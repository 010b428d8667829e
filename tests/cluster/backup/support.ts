/**
 * What several of the backup tests share.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { runWithNodeFlags, untilBackups, untilRestorable, withPreview } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, type PgClusterOptions, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import type { WireResult } from "../../kits/postgres/wire.ts";

/** The node flag that leaves test restores to `backup verify`, so that no scheduled one disturbs a test. */
export const NO_SCHEDULED_VERIFY = { "backup-test-interval": "0" } as const;

/** The exit code of a command that fails, or refuses to run. */
export const EXIT_FAILURE = 1;

/** A base backup is stored as numbered parts. This is the name of the first. */
export const FIRST_PART = "00000000";

export async function firstStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

/** Kills the nodes at the same instant, so that none reacts to the loss of another. */
export async function killAtOnce(nodes: readonly PgNode[]): Promise<void> {
  for (const { agent } of nodes) agent.freeze();
  await Promise.all(nodes.map((node) => node.kill()));
}

/** Creates a directory that belongs to the nodes' OS user, and returns its path. */
export async function createNodeDirectory(path: string, options?: Deno.MkdirOptions): Promise<string> {
  await Deno.mkdir(path, options);
  await chownToNodeUser(path);
  return path;
}

/** Waits until the cluster has an archive, which need not have a backup yet. */
export function untilArchiveStarts(cluster: PgCluster): Promise<BackupsJson> {
  return untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
}

/** Waits until every commit is restorable, and returns the ID of the archive that has them. */
export async function restorableArchiveId(cluster: PgCluster): Promise<string> {
  return present((await untilRestorable(cluster)).archive, "an archive").id;
}

/** Runs a restore command that opens a preview, which is a temporary read-only server. Returns the query's rows. */
export function queryPreview(node: PgNode | string[], command: string, sql: string): Promise<WireResult["rows"]> {
  return withPreview(node, command, async (session) => (await session.query(sql)).rows);
}

/** Restores a new cluster with a command, starts it, and passes it to `run` with the command's output. */
export function withRestoreOutput(
  options: PgClusterOptions,
  command: string,
  run: (restored: PgCluster, output: string) => Promise<void>,
): Promise<void> {
  let output = "";
  const beforeStart = async (flags: readonly string[]): Promise<void> => {
    output = await runWithNodeFlags(flags, command);
  };
  return withPgCluster({ ...options, beforeStart, settle: false }, (restored) => run(restored, output));
}
