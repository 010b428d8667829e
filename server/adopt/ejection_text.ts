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
import { formatPosition } from "../ha/messages/history.ts";
import { REMOVAL_FILE } from "../members/membership.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { KnownCluster } from "./known_cluster.ts";

/** An ejection cannot fence the other nodes, so the operator is told this both before and after it. */
export const SPLIT_BRAIN_WARNING = "All other nodes must stay off for good, and only one copy may be ejected: " +
  "otherwise two servers take writes, and nothing can merge them";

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
    `${name} would leave its cluster for good, and ${postgresql.dataDir} would become a plain PostgreSQL's`,
    database.needsRecovery
      ? "It is not a cleanly stopped primary, so it first replays all its WAL, and its unlogged tables are emptied"
      : "It is a cleanly stopped primary, so it needs no recovery, and keeps its unlogged tables",
  ];
  if (isRemoved) lines.push(`${name} was removed, so it lacks all that the cluster has committed since`);
  lines.push(...await describeMissingCommits(config, cluster, database));
  if (config.backup.repository !== null) {
    lines.push(
      "The backup target is not read, and may have later commits. pgraft makes no more backups of this database",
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
  const walEnd = `Its WAL ends at ${formatLsn(lsn)} on timeline ${timeline}`;
  if (cluster.kind === "unreadable") {
    return [
      walEnd,
      `The Raft log of ${node.name} can't be used: ${cluster.why}`,
      "So it is unknown which commits this copy lacks. It keeps the parameters and pg_hba rules that it last had",
      "Only the nodes in the configuration file were checked, and no other PostgreSQL: make sure yourself that all are off",
    ];
  }

  const { state, nameOf } = cluster;
  // A grant records the choice of a primary, and its winner is the data directory that was chosen.
  const lastPrimary = newestGrant(state)?.winner;
  if (lastPrimary === undefined || database.systemId !== state.systemId) {
    return [walEnd, "This is not the cluster's current database, so it may lack any of that one's commits"];
  }

  // LSNs are comparable only within an epoch (one primary's term of office), and the agent's state tells which epoch
  // this node followed. That only makes the description more precise, so damage to it must not prevent the ejection.
  const [saved] = await Promise.allSettled([loadDurableState(join(node.dataDir, "ha"))]);
  const position = saved.status === "fulfilled" ? positionOf(state, saved.value.epoch, lsn) : null;
  const { flushed } = state;
  const lines = [position ? `This copy is at ${formatPosition(position)}` : walEnd];

  // A known loss comes first: the cluster has recorded that standbys flushed WAL beyond the end of this directory.
  if (position && flushed && comparePositions(position, flushed) < 0) {
    return [...lines, `It lacks commits: they were acknowledged at least up to ${formatPosition(flushed)}`];
  }
  // A primary has every commit of its own epoch, but its Raft log may have missed a later failover.
  if (isSameDataDir(lastPrimary, dataDirIdOf(state, node.id))) {
    return [
      ...lines,
      "It is the last primary that it knows of. If another node took over later, it lacks all commits since",
    ];
  }
  return [...lines, `It may lack the last commits that the primary ${nameOf(lastPrimary.id)} has acknowledged`];
}

/** Describes an ejected data directory. */
export async function describeResult(data: DataDir, warnings: readonly string[]): Promise<EjectedDatabase> {
  const { path } = data;
  const { binaries, listen } = data.options;
  const command = [join(binaries.dir, "pg_ctl"), "-D", path, "-l", data.file("server.log"), "start"];
  return {
    lines: [
      ...warnings,
      `${path} is now the data directory of a plain PostgreSQL`,
      `Clients connect to port ${listen.port}, because the routers are gone`,
      ...await describeEjected(data),
      SPLIT_BRAIN_WARNING,
      "Disable pgraft's service here too, and start the server:",
    ],
    startCommand: command.map(quoteShellWord).join(" "),
  };
}
