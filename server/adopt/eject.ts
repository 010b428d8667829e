/**
 * `pgraft eject` turns a stopped node's data directory into that of a plain PostgreSQL server.
 *
 * It is the last resort, so it needs no leader, quorum or login. It cannot fence the other members either. Instead it
 * refuses while any of them is reachable, and tells the operator which commits the data directory may lack.
 *
 * @module
 */
import { join } from "node:path";
import {
  formatHostPort,
  formatLsn,
  type HostPort,
  messageOf,
  type NameOf,
  nullIfSystemError,
  parseHostPort,
  pathExists,
  quoteShellWord,
} from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import {
  type ClusterState,
  comparePositions,
  dataDirIdOf,
  isSameDataDir,
  newestConfig,
  newestGrant,
  positionOf,
} from "../../pg/cluster/mod.ts";
import {
  checkEjection,
  DataDir,
  describeEjected,
  type EjectableDataDir,
  ejectDataDir,
  Instance,
  whyUnfinished,
} from "../../pg/instance/mod.ts";
import type { Member } from "../../raft/mod.ts";
import { formatPosition } from "../ha/messages/history.ts";
import { findDataBinaries } from "../ha/postgres/binaries.ts";
import { instanceOptions } from "../ha/postgres/options.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { isNodeRunning } from "../platform/os/node_lock.ts";
import { NodeMachine, type StatePart } from "../platform/state/machine.ts";
import { namesIn } from "../platform/state/member_table.ts";
import { readEjectionStage, writeEjectionStage } from "../members/local/ejected.ts";
import { lockLocalNode } from "../members/local/commands.ts";
import { REMOVAL_FILE } from "../members/membership.ts";
import { APPLY_TIMEOUT_MS, openAsSingleMember } from "../members/local/recovery.ts";
import { filterListening } from "../members/site_recovery.ts";

const SPLIT_BRAIN_WARNING = "All other nodes must stay off for good, and only one copy may be ejected: " +
  "otherwise two servers take writes, and nothing can merge them";

/** How an ejection talks to the operator. */
export interface EjectionDialog {
  /** Shows the consequences, one sentence per line, and returns whether to proceed. Nothing has changed yet. */
  confirm(lines: readonly string[]): Promise<boolean>;
  note(line: string): Promise<void>;
}

/** The result of an ejection. */
export interface EjectedDatabase {
  /** What the operator must know, one sentence per line. */
  readonly lines: readonly string[];
  readonly startCommand: string;
}

/** What the node's own log says about its cluster, or why it can't be read. */
type KnownCluster =
  | {
    readonly kind: "read";
    readonly state: ClusterState;
    readonly members: readonly Member[];
    readonly nameOf: NameOf;
  }
  | { readonly kind: "unreadable"; readonly why: string };

/** An address of another member, at which nothing may be listening. */
interface OtherAddress {
  readonly what: string;
  readonly address: HostPort;
}

/**
 * Ejects the stopped node on this machine. Returns null if the operator declines. A second run completes an interrupted
 * ejection, and only describes a completed one.
 *
 * @throws {Error} If this node or another member is running, or the data directory is incomplete.
 */
export async function ejectLocalNode(
  config: NodeConfig,
  parts: readonly StatePart[],
  { confirm, note }: EjectionDialog,
): Promise<EjectedDatabase | null> {
  const { node: { name, dataDir }, postgresql } = config;
  if (!postgresql.managed) throw new Error(`${name} has no database: eject a node that has one`);
  using _lock = await lockLocalNode(config);
  if (await isNodeRunning(dataDir)) {
    throw new Error(`${name} runs: disable its service, or run pgraft stop --postgres`);
  }

  const stage = await readEjectionStage(config);
  const realPath = await Deno.realPath(postgresql.dataDir).catch(nullIfSystemError);
  const unfinished = await whyUnfinished(realPath ?? postgresql.dataDir);
  if (unfinished !== null) throw new Error(unfinished);
  if (!await pathExists(join(postgresql.dataDir, "PG_VERSION"))) {
    throw new Error(`${postgresql.dataDir} holds no database: eject the copy of another node`);
  }

  const warnings: string[] = [];
  const binaries = await findDataBinaries(config, () => Promise.resolve());
  const data = await DataDir.open(instanceOptions(config, { binaries, log: (_level, text) => warnings.push(text) }));
  if (stage === "done") return await describeResult(data, warnings);

  const instance = new Instance(data);
  const database = await checkEjection(instance, { isResuming: stage === "begun" });
  const cluster = await readCluster(config, parts);
  await requireOthersDown(config, cluster);
  if (!await confirm(await describeEjection(config, cluster, database))) return null;
  // A member may have restarted while the prompt was open.
  await requireOthersDown(config, cluster);

  await writeEjectionStage(config, "begun");
  const state = cluster.kind === "read" ? cluster.state : null;
  const newest = state && newestConfig(state);
  await ejectDataDir(instance, {
    config: newest && { parameters: new Map(Object.entries(newest.parameters)), hba: newest.hba },
    newestTimeline: Math.max(0, ...state?.grants.map(({ timeline }) => timeline) ?? []),
    backupTarget: config.backup.target,
    note,
  }).catch((cause) => {
    throw new Error(`${messageOf(cause)}. The ejection did not finish: mend that, and run pgraft eject again`, {
      cause,
    });
  });
  await writeEjectionStage(config, "done");
  return await describeResult(data, warnings);
}

/**
 * Replays the stopped node's Raft log. Any failure is returned as a value, because an ejection must work with a damaged
 * log. The caller holds the lock of the node's directory.
 */
export async function readCluster(config: NodeConfig, parts: readonly StatePart[]): Promise<KnownCluster> {
  const machine = new NodeMachine(parts);
  try {
    await using resources = new AsyncDisposableStack();
    const { raft, former } = resources.adopt(await openAsSingleMember(config, machine), (group) => group.close());
    await raft.read(() => {}, { timeoutMs: APPLY_TIMEOUT_MS });
    return { kind: "read", state: machine.get(CLUSTER), members: former.members, nameOf: namesIn(machine) };
  } catch (error) {
    return { kind: "unreadable", why: messageOf(error) };
  }
}

/** Lists the other members' addresses from the Raft log, or from the configuration file if the log is unreadable. */
function listOtherAddresses({ node, cluster: file }: NodeConfig, cluster: KnownCluster): OtherAddress[] {
  const isOther = ({ id }: { readonly id: number }): boolean => id !== node.id;
  if (cluster.kind === "unreadable") {
    const addresses = [...file.members.filter(isOther).map(({ address }) => address), ...file.join];
    return addresses.map((address) => ({ what: "a node", address }));
  }

  const { members, state, nameOf } = cluster;
  const addresses: OtherAddress[] = [];
  for (const member of members.filter(isOther)) {
    const address = parseHostPort(member.address);
    if (address) addresses.push({ what: `the agent of ${nameOf(member.id)}`, address });
  }
  for (const { id, host, port } of [...state.members.values()].filter(isOther)) {
    addresses.push({ what: `the PostgreSQL of ${nameOf(id)}`, address: { host, port } });
  }
  return addresses;
}

/** Throws if anything listens at another member's address. A frozen process counts, because it may resume. */
async function requireOthersDown(config: NodeConfig, cluster: KnownCluster): Promise<void> {
  const reachable = await filterListening(listOtherAddresses(config, cluster), ({ address }) => address);
  if (reachable.length === 0) return;
  const descriptions = reachable.map(({ what, address }) => `${what} at ${formatHostPort(address)}`);
  throw new Error(
    `Other members still answer: ${descriptions.join(", ")}. ${SPLIT_BRAIN_WARNING}. ` +
      "On each, disable the service and run pgraft stop --postgres",
  );
}

/** Lists the consequences that the operator must confirm. */
async function describeEjection(
  config: NodeConfig,
  cluster: KnownCluster,
  database: EjectableDataDir,
): Promise<string[]> {
  const { node: { name, dataDir }, postgresql } = config;
  const isRemoved = await pathExists(join(dataDir, REMOVAL_FILE));
  const lines = [
    `${name} would leave its cluster for good, and ${postgresql.dataDir} would become a plain PostgreSQL's`,
    database.needsRecovery
      ? "It is not a cleanly stopped primary, so it first replays all its WAL, and its unlogged tables are emptied"
      : "It is a cleanly stopped primary, so it needs no recovery, and keeps its unlogged tables",
  ];
  if (isRemoved) lines.push(`${name} was removed, so it lacks all that the cluster has committed since`);
  lines.push(...await describeMissingCommits(config, cluster, database));
  if (config.backup.target !== null) {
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
  const winner = newestGrant(state)?.winner;
  if (winner === undefined || database.systemId !== state.systemId) {
    return [walEnd, "This is not the cluster's current database, so it may lack any of that one's commits"];
  }

  // The agent's state only makes the description more precise, so no damage to it may prevent the ejection.
  const [saved] = await Promise.allSettled([loadDurableState(join(node.dataDir, "ha"))]);
  const position = saved.status === "fulfilled" ? positionOf(state, saved.value.epoch, lsn) : null;
  const { flushed } = state;
  const lines = [position ? `This copy is at ${formatPosition(position)}` : walEnd];
  if (position && flushed && comparePositions(position, flushed) < 0) {
    return [...lines, `It lacks commits: they were acknowledged at least up to ${formatPosition(flushed)}`];
  }
  if (isSameDataDir(winner, dataDirIdOf(state, node.id))) {
    return [
      ...lines,
      "It is the last primary that it knows of. If another node took over later, it lacks all commits since",
    ];
  }
  return [...lines, `It may lack the last commits that the primary ${nameOf(winner.id)} has acknowledged`];
}

async function describeResult(data: DataDir, warnings: readonly string[]): Promise<EjectedDatabase> {
  const { path, options: { binaries, listen } } = data;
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
