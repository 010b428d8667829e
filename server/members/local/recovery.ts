/**
 * `pgraft recover`: lets one surviving node, or one site, continue after the quorum is permanently lost.
 *
 * This can lose acknowledged commits, and would create a second primary if the other nodes were only cut off. So it
 * refuses at any sign of life from them, and changes nothing until the operator confirms. recovery_checks.ts gathers
 * the facts, recovery_plan.ts decides, and this module commits.
 *
 * @module
 */
import { join } from "node:path";
import { destroy, nodeArgument } from "../../../base/mod.ts";
import { newestEpoch } from "../../../pg/cluster/mod.ts";
import { createFileLogStore, StoreLockedError } from "../../../raft/log/mod.ts";
import { type NodeId, type SingleMemberCluster, startSingleMemberCluster } from "../../../raft/mod.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { RAFT_DIRECTORY } from "../../platform/os/node_directory.ts";
import { signalNode } from "../../platform/os/node_lock.ts";
import { openKeyRing } from "../../platform/peers/key_ring.ts";
import { NodeMachine, type StatePart } from "../../platform/state/machine.ts";
import { namesIn } from "../../platform/state/member_table.ts";
import { type Proposer, proposerOf } from "../../platform/state/propose.ts";
import { recordDeparture } from "../credentials/secret_state.ts";
import { LOST_SITE } from "../lost_site.ts";
import { refuseEjectedNode } from "./ejected.ts";
import { lockLocalNode } from "./node_access.ts";
import {
  type ArchiveUse,
  checkBeforeCommit,
  checkBeforePrompt,
  refuseBeforeSuspending,
  refuseRemoved,
  type SiteRequest,
} from "./recovery_checks.ts";
import {
  describeRecovery,
  findMemberIds,
  lostMemberIds,
  namesAllLostMembers,
  recoveryCommands,
  type RecoveryFacts,
} from "./recovery_plan.ts";
import { SiteInspector } from "./site_inspection.ts";

/** How long reading the whole state may take. */
export const APPLY_TIMEOUT_MS = 60_000;

const NEW_ARCHIVE_NOTICE =
  "The cluster will start a new archive with a full backup. The old archive is kept until you delete it";

/** The recovery of a surviving node after quorum loss. Nothing changes before {@linkcode QuorumRecovery.commit}. */
interface QuorumRecovery extends AsyncDisposable {
  /** Describes the survivor's data and the possible loss, one sentence per line. */
  readonly lines: readonly string[];
  /** The names of the nodes that must stay off permanently. */
  readonly lost: readonly string[];
  /** Whether `named` lists exactly the lost nodes, by name or ID. Throws for one that is not a member. */
  isLost(named: readonly string[]): boolean;
  /**
   * Makes the survivor the only voter, with a new key. It takes over at its next start.
   *
   * @throws {Error} When a member has come back meanwhile.
   */
  commit(): Promise<void>;
  /** Whether the node was running. It then starts again automatically when this object is disposed of. */
  readonly wasRunning: boolean;
}

/**
 * Prepares the recovery of a survivor. A running node is suspended until the result is disposed of.
 *
 * 1. Open its Raft log as the only voter, without persisting that, and apply all entries.
 * 2. Check its data directory, its site and the archive. Check again after a wait: a growing archive means that a
 *    primary is still running.
 * 3. The operator reads the result. `commit` then checks once more.
 * 4. It closes the archive, and proposes the forced failover. Only then is the new membership persisted.
 *
 * @throws {Error} When the node must not continue without the others.
 */
export async function openQuorumRecovery(
  config: NodeConfig,
  parts: readonly StatePart[],
  archiveUse: ArchiveUse,
  site: SiteRequest | null = null,
): Promise<QuorumRecovery> {
  await using resources = new AsyncDisposableStack();
  resources.use(await lockLocalNode(config));
  await refuseEjectedNode(config);
  // This must precede the suspension, which could itself cost a working cluster its quorum.
  await refuseBeforeSuspending(config, site);
  const wasRunning = await signalNode(config.node.dataDir, "suspend");

  const machine = new NodeMachine(parts);
  const singleNode = await openAsSingleMember(config, machine);
  resources.defer(() => singleNode.close());

  // The state is complete once the node has applied the first entry of its own term.
  await singleNode.raft.read(() => {}, { timeoutMs: APPLY_TIMEOUT_MS });

  const idsOf = (named: readonly string[]): NodeId[] =>
    findMemberIds(named, singleNode.former.members, namesIn(machine));
  let inspector: SiteInspector | null = null;
  if (site !== null) {
    inspector = resources.use(
      new SiteInspector(config, singleNode, machine, { name: site.name, lostIds: idsOf(site.lost) }),
    );
    await inspector.listen();
  }
  await refuseRemoved(config);

  const context = { config, singleNode, machine, archiveUse, inspector };
  const checked = await checkBeforePrompt(context);
  const { facts } = checked;
  const lostMembers = singleNode.former.members.filter(({ id }) => lostMemberIds(facts).includes(id));
  const lines = describeRecovery(facts);
  if (facts.archive) lines.push(NEW_ARCHIVE_NOTICE);

  async function commit(): Promise<void> {
    // A member may have come back while the operator was deciding, or have archived more.
    const latest = await checkBeforeCommit(context, checked);

    const proposer = proposerOf(singleNode.raft, machine);
    // An archive belongs to one Raft history, and the recovery begins a new one.
    await archiveUse.close(proposer);
    await proposeRecovery(config, singleNode, proposer, latest);
    if (site) {
      const epoch = newestEpoch(machine.get(CLUSTER));
      await proposer.propose(LOST_SITE, { epoch, atMs: Date.now(), members: lostMembers });
    }

    // Persist the membership last. If the command fails earlier, the node cannot start as the only voter.
    const reason = { kind: "operator", command: "pgraft recover" } as const;
    await destroy("Removing the lost nodes from the cluster", reason, () => singleNode.keep(latest.site?.survivorIds));
  }

  // All checks have passed, so the caller now owns the lock and the open log. An earlier error releases them.
  const acquired = resources.move();
  return {
    wasRunning,
    lines,
    lost: lostMemberIds(facts).map((id) => nodeArgument(id, facts.nameOf(id))),
    isLost: (named) => namesAllLostMembers(facts, idsOf(named)),
    commit,
    [Symbol.asyncDispose]: () => acquired.disposeAsync(),
  };
}

/**
 * Opens a stopped node's Raft log as a cluster of one. Its membership stays unchanged on disk unless `keep()` is
 * called.
 */
export async function openAsSingleMember(
  { cluster, node, raft }: NodeConfig,
  stateMachine: NodeMachine,
): Promise<SingleMemberCluster> {
  const directory = join(node.dataDir, RAFT_DIRECTORY);
  try {
    // Opening the store would create the directory.
    await Deno.stat(directory);
    return await startSingleMemberCluster({
      id: node.id,
      cluster: { clusterId: cluster.name, maxEntrySizeBytes: raft.maxEntrySizeBytes },
      stateMachine,
      store: createFileLogStore(directory),
    });
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) {
      throw new Error(`No node was found in ${node.dataDir}`, { cause: error });
    }
    if (!(error instanceof StoreLockedError)) throw error;
    throw new Error(`pgraft is still running on ${node.name} and has locked the Raft log. Stop its service first`, {
      cause: error,
    });
  }
}

/** Commits the survivor's new key, the departure of the lost members, and the forced failover. */
async function proposeRecovery(
  config: NodeConfig,
  { raft, former }: SingleMemberCluster,
  proposer: Proposer,
  facts: RecoveryFacts,
): Promise<void> {
  const { id, dataDir } = config.node;
  // The old key is kept: former members need it to verify the notice of their removal.
  const keys = await openKeyRing(dataDir);
  const registeredKey = former.members.find((member) => member.id === id)?.key;
  await raft.rekeyMember(id, await keys.next(registeredKey));
  // The lost members know the cluster secret. Recording their departure lets the removal invalidate it.
  const lost = former.members.filter((member) => lostMemberIds(facts).includes(member.id));
  for (const member of lost) await recordDeparture(proposer, member, "removal");
  for (const command of recoveryCommands(facts, Date.now())) {
    const result = await proposer.propose(CLUSTER, command);
    if (result.kind === "refused") throw new Error(result.why);
  }
}
