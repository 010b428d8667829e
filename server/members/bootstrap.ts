import { dirname, join } from "node:path";
import {
  type Clock,
  listNames,
  messageOf,
  pathExists,
  pause,
  readTextFileIfExists,
  syncPath,
  systemClock,
  writePrivateFile,
} from "../../base/mod.ts";
import type { BackupManifest } from "../../pg/backup/mod.ts";
import type { NodeId, RaftServer } from "../../raft/mod.ts";
import {
  HandshakeRefusedError,
  type HttpTransport,
} from "../../raft/transport/mod.ts";
import type { Node } from "../node.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { MemberList } from "../platform/peers/relay.ts";
import {
  type BootstrapDecision,
  bootstrapIdOf,
  type BootstrapPeer,
  type BootstrapResponse,
  decideRaftBootstrap,
  type Founder,
  foundersOf,
} from "./bootstrap_decision.ts";
import { clockObjection, nameObjection } from "./join_token.ts";
import { queryBootstrapState, requestJoin } from "./peer_calls.ts";

/** Marks a node whose database was restored, until it has founded its cluster. */
export const RESTORED_FILE = "restored.json";
const POLL_MS = 200;
/** How often an empty node polls the other founding members. */
const ASK_INTERVAL_MS = 150;
/** How often a joining node repeats its request. */
const JOIN_INTERVAL_MS = 500;
/** Lists the founding members. It is kept beside the log for founders that ask later. */
const FILE = "founding.json";

/** Has a node found a cluster alone at its next start, with the configuration that a backup has recorded. */
export function markRestored(
  { node }: NodeConfig,
  former: BackupManifest["config"],
): Promise<void> {
  return writePrivateFile(
    join(node.dataDir, RESTORED_FILE),
    JSON.stringify(former),
  );
}

/** The configuration with which a restored node founds its cluster; null for any other node. The others then join. */
export async function configAfterRestore(
  config: NodeConfig,
): Promise<NodeConfig | null> {
  const { node, cluster, postgresql, raft } = config;
  // A directory that can't be read is reported later, with its remedy.
  const text = await readTextFileIfExists(join(node.dataDir, RESTORED_FILE))
    .catch(() => null);
  if (text === null) return null;
  if (!await pathExists(join(postgresql.dataDir, "PG_VERSION"))) {
    throw new Error(
      `The restore has not finished: run pgraft restore again, or delete ${
        join(node.dataDir, RESTORED_FILE)
      } to begin with an empty database`,
    );
  }
  const former: BackupManifest["config"] = JSON.parse(text);
  // A copy must not write to the archive of the cluster that it came from.
  const inherited = Object.entries(former?.parameters ?? {}).filter(([name]) =>
    !name.startsWith("archive_")
  );
  const rules = [...former?.hba ?? [], ...postgresql.hba];
  return {
    ...config,
    cluster: {
      ...cluster,
      adopt: true,
      join: [],
      members: [{ id: node.id, address: raft.advertise }],
    },
    postgresql: {
      ...postgresql,
      parameters: new Map([
        ["archive_mode", "off"],
        ...inherited,
        ...postgresql.parameters,
      ]),
      hba: [...new Map(rules.map((rule) => [rule.name, rule])).values()],
    },
  };
}

/** Removes the mark, so that a node which later loses its Raft log joins instead of founding again. */
export async function forgetRestoreOnceFounded(
  { config, machine, stopping: { signal } }: Node,
): Promise<void> {
  const path = join(config.node.dataDir, RESTORED_FILE);
  if (!await pathExists(path)) return;
  while (machine.cluster().phase.kind !== "open") {
    if (signal.aborted) return;
    await pause(systemClock(), POLL_MS, signal);
  }
  await Deno.remove(path);
  await syncPath(config.node.dataDir);
}

/** The context in which a node with an empty directory bootstraps or joins a cluster. */
export interface JoinContext {
  readonly clusterId: string;
  readonly own: Founder;
  readonly name: string;
  /** The founding members; empty for a node that joins. */
  readonly members: readonly BootstrapPeer[];
  /** Addresses of members of a running cluster. */
  readonly join: readonly string[];
  readonly directory: string;
  readonly http: HttpTransport;
  readonly raft: RaftServer;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** Called with the member list, so that this node accepts their messages. */
  readonly onMembers: (roster: MemberList) => void;
  /** Called with a description of what the node waits for; null when the wait is over. */
  readonly progress: (waitingFor: string | null) => void;
  /** Called with this node's bootstrap state, which peers query. */
  readonly onBootstrapState: (answer: BootstrapResponse) => void;
}

/** Whether an empty node became a member, must request to join, or was stopped. */
export type JoinOutcome = "founded" | "must_join" | "stopped";

/**
 * Bootstraps the cluster with the other founding members, if all are empty (R34 in docs/rules.md).
 *
 * @param context This node and its peers.
 * @returns Whether the cluster is founded, or exists already without this directory.
 */
export async function bootstrapCluster(
  context: JoinContext,
): Promise<JoinOutcome> {
  if (context.members.length === 0) return "must_join";
  const { own, clusterId, clock, signal } = context;
  while (!signal.aborted) {
    const refusals = new Map<NodeId, string>();
    const answers = await queryFounders(context, refusals);
    const decision = decideRaftBootstrap(
      clusterId,
      own,
      context.members,
      answers,
    );
    if (decision.kind === "found") {
      await bootstrapRaft(context, decision.founders);
      return "founded";
    }
    if (decision.kind === "wiped") return "must_join";
    publishBootstrapState(context, answers);
    context.progress(describeWait(decision, refusals));
    await pause(clock, ASK_INTERVAL_MS, signal);
  }
  return "stopped";
}

/** Queries the other founding members. Collects the reasons of refusals in `refusals`. */
async function queryFounders(
  { members, own, name, http, signal }: JoinContext,
  refusals: Map<NodeId, string>,
): Promise<Map<NodeId, BootstrapResponse | null>> {
  const others = members.filter(({ id }) => id !== own.id);
  const answers = await Promise.all(others.map(async (member) => {
    try {
      const answer = await queryBootstrapState(http, member, signal);
      const objection = objectionTo(member.id, answer, name);
      if (objection === null) return answer;
      refusals.set(member.id, objection);
      return null;
    } catch (error) {
      if (error instanceof HandshakeRefusedError) {
        refusals.set(member.id, error.message);
      }
      return null;
    }
  }));
  return new Map(others.map(({ id }, i) => [id, answers[i] ?? null]));
}

/** Once the peer has bootstrapped, this node is a member or asks to join. */
function objectionTo(
  id: NodeId,
  { founded, name, nowMs }: BootstrapResponse,
  ownName: string,
): string | null {
  if (founded !== null || nowMs === undefined) return null;
  return nameObjection(ownName, [{ id, name }]) ??
    clockObjection(Date.now() - nowMs, id);
}

function publishBootstrapState(
  { clusterId, own, members, onBootstrapState }: JoinContext,
  answers: ReadonlyMap<NodeId, BootstrapResponse | null>,
): void {
  const others = members.filter(({ id }) => id !== own.id);
  const founders = foundersOf(own, others, answers);
  const complete = founders.length === answers.size + 1;
  onBootstrapState({
    incarnation: own.incarnation,
    key: own.key,
    foundingId: complete ? bootstrapIdOf(clusterId, founders) : "",
    founded: null,
  });
}

async function bootstrapRaft(
  context: JoinContext,
  founders: readonly Founder[],
): Promise<void> {
  const { own, clusterId, directory, raft } = context;
  await saveFounders(directory, founders);
  await raft.bootstrap(founders);
  context.onBootstrapState({
    incarnation: own.incarnation,
    key: own.key,
    foundingId: bootstrapIdOf(clusterId, founders),
    founded: founders,
  });
  context.progress(null);
}

function describeWait(
  { silent, disagreeing }: Extract<BootstrapDecision, { kind: "wait" }>,
  refusals: ReadonlyMap<NodeId, string>,
): string {
  if (silent.length > 0) {
    const why = [...refusals.values()].map((refusal) => `; ${refusal}`);
    const who = silent.join(", ");
    return `Waiting for node ${who} to found the cluster${why.join("")}`;
  }
  const who = disagreeing.join(", ");
  return `Waiting for node ${who} to agree on the founding: it has not heard ` +
    "from all yet, or cluster.members or cluster.adopt differs there";
}

/**
 * Sends join requests to members of a running cluster until this node is a member.
 *
 * @param context This node and its peers.
 * @param isMember Whether this node is a member yet.
 */
export async function joinCluster(
  context: JoinContext,
  isMember: () => boolean,
): Promise<JoinOutcome> {
  const { own, http, signal, clock } = context;
  const peers = [
    ...context.join,
    ...context.members.filter(({ id }) => id !== own.id).map((m) => m.address),
  ];
  const order = { kind: "join", ...own } as const;
  for (let at = 0; !signal.aborted && !isMember(); at++) {
    const where = peers[at % peers.length];
    if (!where) break;
    try {
      const self = { name: context.name, nowMs: Date.now() };
      context.onMembers(await requestJoin(http, where, order, signal, self));
      context.progress(`Join accepted by ${where}; waiting for the leader`);
    } catch (error) {
      if (signal.aborted) break;
      context.progress(
        `Requesting to join through ${where}: ${messageOf(error)}`,
      );
    }
    await pause(clock, JOIN_INTERVAL_MS, signal);
  }
  if (signal.aborted) return "stopped";
  context.progress(null);
  return "founded";
}

/** A node that bootstrapped alone and lost its disk would serve an empty database beside the real one. */
export async function refuseSecondBootstrap(
  { cluster, node }: NodeConfig,
): Promise<void> {
  const { bootstrapFile, members } = cluster;
  if (bootstrapFile === null || members.length !== 1) return;
  if (await pathExists(bootstrapFile)) return;
  const hasBootstrapped = await loadFounders(node.dataDir) !== null &&
    (await listNames(join(node.dataDir, "raft"))).length > 0;
  if (hasBootstrapped) return;
  throw new Error(
    `${node.dataDir} holds no cluster, and this node would found a second one: mount its disk, ` +
      `or replace members in [cluster] by "join = MEMBER:7400", or create ${bootstrapFile} to begin anew`,
  );
}

/** Deletes the permission to bootstrap, once the node has a cluster. */
export async function removeBootstrapFile(
  { cluster: { bootstrapFile } }: NodeConfig,
): Promise<void> {
  if (bootstrapFile === null || !await pathExists(bootstrapFile)) return;
  await Deno.remove(bootstrapFile);
  await syncPath(dirname(bootstrapFile));
}

/** Reads the founding members; null if this directory took no part in the bootstrap. */
export async function loadFounders(
  directory: string,
): Promise<readonly Founder[] | null> {
  const text = await readTextFileIfExists(join(directory, FILE));
  return text === null ? null : JSON.parse(text);
}

/** Writes the founding members durably. Call it before the first log entry is written. */
async function saveFounders(
  directory: string,
  founders: readonly Founder[],
): Promise<void> {
  await writePrivateFile(join(directory, FILE), JSON.stringify(founders));
}
