/** `pgraft eject`: the exit that needs no leader, no majority and no login. */
import { join } from "node:path";
import {
  commandWord,
  formatHostPort,
  formatLsn,
  type HostPort,
  messageOf,
  type NameOf,
  parseHostPort,
  pathExists,
} from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import {
  type ClusterState,
  comparePositions,
  copyOf,
  isSameCopy,
  newestConfig,
  newestGrant,
  positionOf,
} from "../../pg/cluster/mod.ts";
import {
  DataDir,
  describeEjected,
  type EjectableCopy,
  ejectCopy,
  Instance,
  surveyEjection,
  whyUnfinished,
} from "../../pg/instance/mod.ts";
import type { Member } from "../../raft/mod.ts";
import { formatPosition } from "../ha/messages/history.ts";
import { findDataBinaries, instanceOptions } from "../ha/postgres/local_postgres.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { isNodeRunning } from "../platform/os/node_lock.ts";
import { NodeMachine, type StatePart } from "../platform/state/machine.ts";
import { namesIn } from "../platform/state/parts.ts";
import { readEjectionStage, writeEjectionStage } from "../members/ejected.ts";
import { lockLocalNode } from "../members/local_commands.ts";
import { REMOVAL_FILE } from "../members/membership.ts";
import { APPLY_TIMEOUT_MS, openGroup } from "../members/recovery.ts";
import { answeringOf } from "../members/site_recovery.ts";

const ONLY_ONE = "All other nodes must stay off for good, and only one copy may be ejected: " +
  "otherwise two servers take writes, and nothing can merge them";

/** How an ejection talks to the operator. */
export interface EjectionDialog {
  /** Gets the consequences, one sentence per line, and returns whether to go on. Nothing has changed by then. */
  confirm(lines: readonly string[]): Promise<boolean>;
  note(line: string): Promise<void>;
}

/** A data directory that is a plain PostgreSQL's. */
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

/** An address at which nothing may answer. */
interface OtherAddress {
  readonly what: string;
  readonly address: HostPort;
}

/**
 * Turns the database of the stopped node on this machine into a plain PostgreSQL's. Returns null if the operator does
 * not go on. A run that was interrupted is finished, and one that has finished is only described again.
 *
 * @throws {Error} When this node or another member runs, or the copy is not whole.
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
  const unfinished = await whyUnfinished(await Deno.realPath(postgresql.dataDir).catch(() => postgresql.dataDir));
  if (unfinished !== null) throw new Error(unfinished);
  if (!await pathExists(join(postgresql.dataDir, "PG_VERSION"))) {
    throw new Error(`${postgresql.dataDir} holds no database: eject the copy of another node`);
  }
  const warnings: string[] = [];
  const binaries = await findDataBinaries(config, () => Promise.resolve());
  const data = await DataDir.open(instanceOptions(config, { binaries, log: (_level, text) => warnings.push(text) }));
  if (stage === "done") return await describeResult(data, warnings);

  const instance = new Instance(data);
  const copy = await surveyEjection(instance, stage === "begun");
  const cluster = await readCluster(config, parts);
  await refuseAnswering(config, cluster);
  if (!await confirm(await describeEjection(config, cluster, copy))) return null;
  // A member may have come back while the operator was answering.
  await refuseAnswering(config, cluster);

  await writeEjectionStage(config, "begun");
  const state = cluster.kind === "read" ? cluster.state : null;
  const newest = state && newestConfig(state);
  await ejectCopy(instance, {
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

/** Reads the log of the stopped node. The caller holds the lock of its directory. */
export async function readCluster(config: NodeConfig, parts: readonly StatePart[]): Promise<KnownCluster> {
  const machine = new NodeMachine(parts);
  try {
    await using held = new AsyncDisposableStack();
    const { raft, former } = held.adopt(await openGroup(config, machine), (group) => group.close());
    await raft.read(() => {}, { timeoutMs: APPLY_TIMEOUT_MS });
    return { kind: "read", state: machine.get(CLUSTER), members: former.members, nameOf: namesIn(machine) };
  } catch (error) {
    return { kind: "unreadable", why: messageOf(error) };
  }
}

function listOtherAddresses({ node, cluster: file }: NodeConfig, cluster: KnownCluster): OtherAddress[] {
  const isOther = ({ id }: { readonly id: number }): boolean => id !== node.id;
  if (cluster.kind === "unreadable") {
    const addresses = [...file.members.filter(isOther).map(({ address }) => address), ...file.join];
    return addresses.map((address) => ({ what: "a node", address }));
  }
  const { members, state, nameOf } = cluster;
  return [
    ...members.filter(isOther).flatMap(({ id, address: text }) => {
      const address = parseHostPort(text);
      return address ? { what: `the agent of ${nameOf(id)}`, address } : [];
    }),
    ...[...state.members.values()].filter(isOther).map(({ id, host, port }) => ({
      what: `the PostgreSQL of ${nameOf(id)}`,
      address: { host, port },
    })),
  ];
}

/** Any process that listens counts, even a frozen one. */
async function refuseAnswering(config: NodeConfig, cluster: KnownCluster): Promise<void> {
  const answering = await answeringOf(listOtherAddresses(config, cluster), ({ address }) => address);
  if (answering.length === 0) return;
  const places = answering.map(({ what, address }) => `${what} at ${formatHostPort(address)}`);
  throw new Error(
    `Other members still answer: ${places.join(", ")}. ${ONLY_ONE}. ` +
      "On each, disable the service and run pgraft stop --postgres",
  );
}

async function describeEjection(config: NodeConfig, cluster: KnownCluster, copy: EjectableCopy): Promise<string[]> {
  const { node: { name, dataDir }, postgresql } = config;
  const isRemoved = await pathExists(join(dataDir, REMOVAL_FILE));
  return [
    `${name} would leave its cluster for good, and ${postgresql.dataDir} would become a plain PostgreSQL's`,
    copy.needsRecovery
      ? "It is not a cleanly stopped primary, so it first replays all its WAL, and its unlogged tables are emptied"
      : "It is a cleanly stopped primary, so it needs no recovery, and keeps its unlogged tables",
    ...isRemoved ? [`${name} was removed, so it lacks all that the cluster has committed since`] : [],
    ...await describeLack(config, cluster, copy),
    ...config.backup.target === null
      ? []
      : ["The backup target is not read, and may have later commits. pgraft makes no more backups of this database"],
    ONLY_ONE,
  ];
}

async function describeLack({ node }: NodeConfig, cluster: KnownCluster, copy: EjectableCopy): Promise<string[]> {
  const { lsn, timeline } = copy.end;
  const ends = `Its WAL ends at ${formatLsn(lsn)} on timeline ${timeline}`;
  if (cluster.kind === "unreadable") {
    return [
      ends,
      `The Raft log of ${node.name} can't be used: ${cluster.why}`,
      "So it is unknown which commits this copy lacks. It keeps the parameters and pg_hba rules that it last had",
      "Only the nodes in the configuration file were checked, and no other PostgreSQL: make sure yourself that all are off",
    ];
  }
  const { state, nameOf } = cluster;
  const winner = newestGrant(state)?.winner;
  if (winner === undefined || copy.systemId !== state.systemId) {
    return [ends, "This is not the cluster's current database, so it may lack any of that one's commits"];
  }
  const saved = await loadDurableState(join(node.dataDir, "ha")).catch(() => null);
  const position = saved && positionOf(state, saved.epoch, lsn);
  const { flushed } = state;
  const lines = [position ? `This copy is at ${formatPosition(position)}` : ends];
  if (position && flushed && comparePositions(position, flushed) < 0) {
    return [...lines, `It lacks commits: they were acknowledged at least up to ${formatPosition(flushed)}`];
  }
  if (isSameCopy(winner, copyOf(state, node.id))) {
    return [
      ...lines,
      "It is the last primary that it knows of. If another node took over later, it lacks all commits since",
    ];
  }
  return [...lines, `It may lack the last commits that the primary ${nameOf(winner.id)} has acknowledged`];
}

async function describeResult(data: DataDir, warnings: readonly string[]): Promise<EjectedDatabase> {
  const { path, options: { binaries, listen } } = data;
  const words = [join(binaries.dir, "pg_ctl"), "-D", path, "-l", data.file("server.log"), "start"];
  return {
    lines: [
      ...warnings,
      `${path} is now the data directory of a plain PostgreSQL`,
      `Clients connect to port ${listen.port}, because the routers are gone`,
      ...await describeEjected(data),
      ONLY_ONE,
      "Disable pgraft's service here too, and start the server:",
    ],
    startCommand: words.map(commandWord).join(" "),
  };
}
