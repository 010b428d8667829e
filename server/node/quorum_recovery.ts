import { join } from "node:path";
import { CLUSTER_RESPONSE } from "../schemas/mod.ts";
import { parseHostPort, probePort } from "../../base/mod.ts";
import { createFileLogStore, StoreLockedError } from "../../raft/file/mod.ts";
import {
  type Member,
  type SingleMemberCluster,
  startSingleMemberCluster,
} from "../../raft/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { createProposer } from "../postgres/mod.ts";
import {
  createNodeMachine,
  encodePartOperation,
  encodeSecret,
  type NodeMachine,
} from "../state/mod.ts";
import { openKeyRing } from "./key_ring.ts";
import { lockLocalNode, queryLocalNode } from "./local_node.ts";
import { signalNode } from "./process_control.ts";
import {
  describeAnsweringMembers,
  describeRecovery,
  lostMemberIds,
  namesAllLostMembers,
  recoveryCommands,
  type RecoverySurvey,
  whyNotRecover,
} from "./recovery_plan.ts";
import { generateNextSecret } from "./secret.ts";

/** How long another member has to answer. */
const REACH_TIMEOUT_MS = 3000;
/** How long reading the whole state may take. */
const APPLY_TIMEOUT_MS = 60_000;

/** The recovery of a surviving node after quorum loss. Nothing changes before {@linkcode QuorumRecovery.commit}. */
export interface QuorumRecovery extends AsyncDisposable {
  /** Describes the survivor's data and the possible loss, one sentence per line. */
  readonly lines: readonly string[];
  /** The nodes that must stay off permanently. */
  readonly lost: readonly number[];
  /** Whether `named` lists exactly the lost nodes. */
  isLost(named: readonly number[]): boolean;
  /**
   * Makes the survivor the only member, with a new key and a new secret. It takes over at its next start.
   *
   * @throws {Error} When a member has come back meanwhile.
   */
  commit(): Promise<{ readonly secret: string }>;
  /** Whether the node was running. It then starts again by itself when this object is disposed of. */
  readonly wasRunning: boolean;
}

/**
 * Examines a survivor. A running one is suspended until the result is disposed of.
 *
 * @param config The survivor's configuration.
 * @throws {Error} When the node must not go on without the others.
 */
export async function openQuorumRecovery(
  config: NodeConfig,
): Promise<QuorumRecovery> {
  await using held = new AsyncDisposableStack();
  held.use(await lockLocalNode(config));
  await refuseBeforeSuspending(config);
  const wasRunning = await signalNode(config.node.dataDir, "suspend");
  const machine = createNodeMachine();
  const group = await openGroup(config, machine);
  held.defer(() => group.close());
  // The state is complete once the node has applied the first entry of its own term.
  await group.raft.read(() => {}, { timeoutMs: APPLY_TIMEOUT_MS });
  const survey = await surveyOf(config, group, machine);
  checkRecoverable(survey);
  const kept = held.move();
  return {
    wasRunning,
    lines: describeRecovery(survey),
    lost: lostMemberIds(survey),
    isLost: (named) => namesAllLostMembers(survey, named),
    commit: async () => {
      // A member may have come back while the operator was answering.
      checkRecoverable(await surveyOf(config, group, machine));
      const secret = await generateNextSecret(config);
      await proposeRecovery(config, group, survey, secret);
      await group.keep();
      return { secret };
    },
    [Symbol.asyncDispose]: () => kept.disposeAsync(),
  };
}

function checkRecoverable(survey: RecoverySurvey): void {
  const why = whyNotRecover(survey);
  if (why !== null) throw new Error(why);
}

/** Suspending a node could take the majority away, so a running node is first asked whether others are left. */
async function refuseBeforeSuspending(config: NodeConfig): Promise<void> {
  const cluster = await queryLocalNode(config, CLUSTER_RESPONSE, "/v1/cluster");
  if (cluster === null) return;
  if (cluster.leader_id !== 0) {
    throw new Error(
      `The cluster has a majority: node ${cluster.leader_id} is its leader`,
    );
  }
  const others = cluster.members.filter(({ id }) => id !== config.node.id)
    .map(({ id, raft_address: address }) => ({ id, address }));
  const answers = await Promise.all(others.map(isAnswering));
  const answering = others.filter((_, at) => answers[at]);
  if (answering.length > 0) {
    throw new Error(describeAnsweringMembers(answering));
  }
}

async function openGroup(
  { cluster, node, raft }: NodeConfig,
  stateMachine: NodeMachine,
): Promise<SingleMemberCluster> {
  const directory = join(node.dataDir, "raft");
  try {
    // Opening the store would create the directory.
    await Deno.stat(directory);
    return await startSingleMemberCluster({
      id: node.id,
      cluster: {
        clusterId: cluster.name,
        maxEntrySizeBytes: raft.maxEntrySizeBytes,
      },
      stateMachine,
      store: createFileLogStore(directory),
    });
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) {
      throw new Error(`There is no node in ${node.dataDir}`, { cause: error });
    }
    if (!(error instanceof StoreLockedError)) throw error;
    throw new Error(
      `Node ${node.id} runs: stop its service first, so that nobody else decides meanwhile`,
      { cause: error },
    );
  }
}

async function surveyOf(
  { node: { id } }: NodeConfig,
  { former: { members } }: SingleMemberCluster,
  machine: NodeMachine,
): Promise<RecoverySurvey> {
  const others = members.filter((member) => member.id !== id);
  const answers = await Promise.all(others.map(isAnswering));
  return {
    id,
    members,
    answering: others.filter((_, at) => answers[at]).map((member) => member.id),
    state: machine.cluster(),
  };
}

/** Whether anything listens at a member's address. A frozen process counts. */
async function isAnswering(
  { address }: Pick<Member, "address">,
): Promise<boolean> {
  const place = parseHostPort(address);
  if (place === null) return false;
  const signal = AbortSignal.timeout(REACH_TIMEOUT_MS);
  return (await probePort(place, signal)).kind === "listening";
}

async function proposeRecovery(
  { node: { id, dataDir } }: NodeConfig,
  { raft, former }: SingleMemberCluster,
  survey: RecoverySurvey,
  secret: string,
): Promise<void> {
  // The old key is kept: former members need it to verify the notice of their removal.
  const keys = await openKeyRing(dataDir);
  const listed = former.members.find((member) => member.id === id)?.key;
  await raft.rekeyMember(id, await keys.next(listed));
  const data = encodePartOperation({
    part: "settings",
    once: null,
    data: encodeSecret(secret),
  });
  await raft.proposeOperation({ kind: "config_change", data });
  const proposer = createProposer(raft);
  for (const command of recoveryCommands(survey, Date.now())) {
    const result = await proposer.propose(command);
    if (result.kind === "refused") throw new Error(result.why);
  }
}
