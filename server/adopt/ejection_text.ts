/**
 * What `pgraft eject` tells the operator: the consequences to confirm beforehand, and how to start the plain server
 * afterwards.
 *
 * @module
 */
import { join } from "node:path";
import { formatLsn, pathExists, quoteShellWord } from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import { comparePositions, dataDirIdOf, isSameDataDir, newestGrant, positionOf } from "../../pg/cluster/mod.ts";
import { type DataDir, describeEjected, type EjectableDataDir } from "../../pg/instance/mod.ts";
import { formatPosition } from "../ha/history_messages.ts";
import { REMOVAL_FILE } from "../members/membership.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { KnownCluster } from "./known_cluster.ts";

/** An ejection cannot fence the other nodes, so the operator is told this both before and after it. */
export const SPLIT_BRAIN_WARNING = "Eject only one node, and keep all other nodes shut down permanently. " +
  "Otherwise two servers accept writes (split brain), and their data cannot be merged";

/** The result of an ejection. */
export interface EjectedDatabase {
  /** What the operator must know, one sentence per line. */
  readonly lines: readonly string[];
  readonly startCommand: string;
}

/** Lists the consequences that the operator must confirm. */
export async function describeEjection(
  config: NodeConfig,
  cluster: KnownCluster,
  database: EjectableDataDir,
): Promise<string[]> {
  const { postgresql } = config;
  const { name, dataDir } = config.node;
  const isRemoved = await pathExists(join(dataDir, REMOVAL_FILE));
  const lines = [
    `${name} will leave the cluster permanently, and ${postgresql.dataDir} will become a standalone PostgreSQL data ` +
    "directory",
    database.needsRecovery
      ? "This node is not a cleanly stopped primary, so all its WAL will be replayed first, and unlogged tables will " +
        "be emptied"
      : "This node is a cleanly stopped primary, so no recovery is required, and unlogged tables are preserved",
  ];
  if (isRemoved) lines.push(`${name} was removed from the cluster, and is missing all commits made since then`);
  lines.push(...await describeMissingCommits(config, cluster, database));
  if (config.backup.repository !== null) {
    lines.push(
      "The backup repository was not checked, and may contain later commits. " +
        "pgraft will no longer back up this database",
    );
  }
  lines.push(SPLIT_BRAIN_WARNING);
  return lines;
}

/** Describes which acknowledged commits the data directory may lack, as far as this node knows. */
async function describeMissingCommits(
  { node }: NodeConfig,
  cluster: KnownCluster,
  database: EjectableDataDir,
): Promise<string[]> {
  const { lsn, timeline } = database.end;
  const walEnd = `The local WAL ends at LSN ${formatLsn(lsn)} on timeline ${timeline}`;
  if (cluster.kind === "unreadable") {
    return [
      walEnd,
      `Could not read the Raft log of ${node.name}: ${cluster.why}`,
      "Cannot determine which commits are missing on this node. " +
      "The last applied parameters and pg_hba rules will be kept",
      "This command checked only whether pgraft is running, and only on the nodes in the configuration file. " +
      "Verify manually that pgraft and PostgreSQL are stopped on all other nodes",
    ];
  }

  const { state, nameOf } = cluster;
  const lastPrimary = newestGrant(state)?.winner;
  if (lastPrimary === undefined || database.systemId !== state.systemId) {
    return [
      walEnd,
      "This data directory is not the cluster's current database, so any of the cluster's commits may be missing",
    ];
  }

  // LSNs are comparable only within an epoch, and the agent's state tells which epoch this node followed. That only
  // makes the description more precise, so damage to it must not prevent the ejection.
  const [saved] = await Promise.allSettled([loadDurableState(join(node.dataDir, "ha"))]);
  const position = saved.status === "fulfilled" ? positionOf(state, saved.value.epoch, lsn) : null;
  const { flushed } = state;
  const lines = [position ? `The WAL position of this node is ${formatPosition(position)}` : walEnd];

  // A known loss comes first: the cluster has recorded that standbys flushed WAL beyond the end of this directory.
  if (position && flushed && comparePositions(position, flushed) < 0) {
    return [
      ...lines,
      `This node is missing commits: the cluster acknowledged commits at least up to ${formatPosition(flushed)}`,
    ];
  }
  // A primary has every commit of its own epoch, but its Raft log may have missed a later failover.
  if (isSameDataDir(lastPrimary, dataDirIdOf(state, node.id))) {
    return [
      ...lines,
      "This node was the last known primary. " +
      "If another node was promoted later, all commits made since then are missing",
    ];
  }
  return [
    ...lines,
    `This node may be missing the latest commits acknowledged by the primary ${nameOf(lastPrimary.id)}`,
  ];
}

/** Describes an ejected data directory. */
export async function describeResult(data: DataDir, warnings: readonly string[]): Promise<EjectedDatabase> {
  const { path } = data;
  const { binaries, listen } = data.options;
  const command = [join(binaries.dir, "pg_ctl"), "-D", path, "-l", data.file("server.log"), "start"];
  return {
    lines: [
      ...warnings,
      `${path} is now a standalone PostgreSQL data directory`,
      `Clients must connect directly to port ${listen.port}, because the routers are no longer running`,
      ...await describeEjected(data),
      SPLIT_BRAIN_WARNING,
      "Disable the pgraft service on this host too, then start PostgreSQL:",
    ],
    startCommand: command.map(quoteShellWord).join(" "),
  };
}
