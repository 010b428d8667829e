/**
 * The preflight checks of `pgraft recover --site` (R48 in docs/internals/rules.md).
 *
 * Without a quorum, the survivors cannot agree through Raft. So the command queries every member directly, and proceeds
 * only on the one with the site's newest Raft log, and only if no other part of the cluster can still act.
 *
 * @module
 */
import { join } from "node:path";
import {
  type HostPort,
  isListening,
  messageOf,
  type NameOf,
  pathExists,
  pollUntil,
  Scope,
  systemClock,
} from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import {
  type ClusterState,
  dataDirIdOf,
  type MemberPosition,
  type Position,
  positionOf,
  siteOf,
} from "../../pg/cluster/mod.ts";
import { readControl, rewindMarker, WalReader } from "../../pg/instance/mod.ts";
import type { Index, Member, NodeId, SingleMemberCluster, Term } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { logger } from "../platform/observe/logger.ts";
import { Peers, type RemoteCall } from "../platform/peers/peers.ts";
import type { NodeMachine } from "../platform/state/machine.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { openCredentials } from "../platform/tls/credentials.ts";

/** How long another member has to respond. */
export const REACH_TIMEOUT_MS = 3000;
/** The timeout for a survivor, which scans its WAL from the last checkpoint before it responds. */
const WAL_TIMEOUT_MS = 60_000;
/** A member that has just run the command itself needs a moment to start again. */
const RETRY = { timeoutMs: 5000, everyMs: 250 };
const LOG = logger("node");

/** A member's state, as it reports it to a node that is about to recover a site. */
export interface RecoveryReport {
  readonly lastTerm: Term;
  readonly lastIndex: Index;
  readonly isLeader: boolean;
  /** A member that was fenced no longer votes. */
  readonly isRemoved?: boolean;
  /** Whether it may be accepting writes. True if that is unknown. */
  readonly isOpenPrimary: boolean;
  /** See {@linkcode readWalEnd}. Null too if it was not requested. */
  readonly walEnd: Position | null;
}

/** The facts from which the recovery of a site is planned (R48). */
export interface SiteFacts {
  readonly name: string;
  /** All members of the site. */
  readonly siteMembers: readonly NodeId[];
  /** Those that the operator has not named as lost. */
  readonly kept: readonly NodeId[];
  /** The state of each member that responded, including this one. */
  readonly reports: ReadonlyMap<NodeId, RecoveryReport>;
  /** The members at whose PostgreSQL address something listens. */
  readonly serving: readonly NodeId[];
}

/** Reads the epoch that the data directory followed last, and the end of its WAL, from the files (R13). */
export async function readWalEnd({ node, postgresql }: NodeConfig): Promise<Position | null> {
  if (!postgresql.managed || await pathExists(rewindMarker(postgresql.dataDir))) return null;
  const { epoch } = await loadDurableState(join(node.dataDir, "ha"));
  const control = await readControl(postgresql.dataDir);
  if (!control.ok || epoch <= 0) return null;
  const reader = new WalReader(postgresql.dataDir, control.value.segmentBytes, control.value.redoLsn);
  await reader.read(Infinity);
  return { epoch, lsn: reader.endLsn };
}

/** Registers the call by which a recovering node queries this one. */
export function serveRecoveryReport({ node, local, reports }: Ha): void {
  node.peers.define("standing", async (withWal: boolean): Promise<RecoveryReport> => {
    const walEnd = withWal ? await readWalEnd(node.config) : null;
    const { lastTerm, lastIndex, role } = node.raft.status();
    const isRemoved = node.stage === "removed";
    const report = isRemoved ? null : reports.report(node.id);
    // An agent that has started without a quorum does not report, and may have found its primary running.
    const isOpenPrimary = report?.primary?.open ??
      (report?.role !== "standby" && local?.instance.processes.isOccupied() === true);
    return { lastTerm, lastIndex, isLeader: role === "leader" && !isRemoved, isRemoved, isOpenPrimary, walEnd };
  });
}

/** Returns the items at whose address any process is listening, even a frozen one. */
export async function filterListening<T>(
  items: readonly T[],
  addressOf: (item: T) => HostPort | null | undefined,
): Promise<T[]> {
  const listening = await Promise.all(
    items.map(addressOf).map((address) => address && isListening(address, REACH_TIMEOUT_MS)),
  );
  return items.filter((_, index) => listening[index]);
}

/**
 * Opens the peer port in place of the suspended node, until `resources` is disposed of. Returns a function that queries
 * all members. The port serves the same query, so that two concurrent commands agree on which one proceeds.
 */
export async function openSiteInspection(
  config: NodeConfig,
  { former, formerEnd, raft }: SingleMemberCluster,
  machine: NodeMachine,
  name: string,
  lost: readonly NodeId[],
  resources: AsyncDisposableStack,
): Promise<() => Promise<SiteFacts>> {
  const credentials = resources.use(await openCredentials(config));
  // With nothing committed, it tells nobody that they were removed.
  const peers = new Peers(config, new Scope(AbortSignal.abort()), () => 0);
  const localReport = async (): Promise<RecoveryReport> => ({
    ...formerEnd,
    isLeader: false,
    isOpenPrimary: false,
    walEnd: await readWalEnd(config),
  });
  const call: RemoteCall<boolean, RecoveryReport> = peers.define("standing", localReport);
  await peers.loadKeys();
  peers.membership.follow({ index: 1, configuration: former });
  const noSecret = new TextEncoder().encode(crypto.randomUUID());
  await peers.listen(raft.status().incarnation, () => noSecret, credentials.certificates.peers);
  resources.defer(() => peers.transport.stop());

  const state = machine.get(CLUSTER);
  const ids = former.members.map(({ id }) => id);
  const siteMembers = ids.filter((id) => siteOf(state.members.get(id) ?? machine.get(MEMBER_TABLE).get(id)) === name);
  const kept = siteMembers.filter((id) => !lost.includes(id));

  const tryQuery = async (
    member: Member,
    { withWal }: { readonly withWal: boolean },
  ): Promise<RecoveryReport | null> => {
    try {
      return await call(member, withWal, { timeoutMs: withWal ? WAL_TIMEOUT_MS : REACH_TIMEOUT_MS });
    } catch (error) {
      // Any failure leaves the member's state unknown. `whyNotRecoverSite()` refuses if it may still be running.
      LOG.debug("A member did not report its state", { peer: member.id, reason: messageOf(error) });
      return null;
    }
  };

  const query = (member: Member): Promise<RecoveryReport | null> => {
    if (member.id === config.node.id) return localReport();
    if (!kept.includes(member.id)) return tryQuery(member, { withWal: false });
    return pollUntil(() => tryQuery(member, { withWal: true }), { clock: systemClock(), ...RETRY });
  };

  return async () => {
    const [serving, responses] = await Promise.all([
      filterListening(ids, (id) => state.members.get(id)),
      Promise.all(former.members.map(query)),
    ]);
    const reports = new Map<NodeId, RecoveryReport>();
    for (const [index, id] of ids.entries()) {
      const report = responses[index];
      if (report) reports.set(id, report);
    }
    return { name, siteMembers, kept, reports, serving };
  };
}

/** Returns the WAL positions of the kept members that have a usable data directory. */
export function survivorsOf(state: ClusterState, { kept, reports }: SiteFacts): MemberPosition[] {
  return kept.flatMap((id) => {
    const end = reports.get(id)?.walEnd;
    const hasDataDir = end && dataDirIdOf(state, id) !== null && !state.members.get(id)?.leaving;
    return hasDataDir ? [{ id, position: positionOf(state, end.epoch, end.lsn) }] : [];
  });
}

/** What a survivor knows of its cluster. */
export interface SurvivorView {
  /** The survivor. */
  readonly id: NodeId;
  /** All members, the survivor among them. */
  readonly members: readonly Pick<Member, "id" | "address" | "role">[];
  /** Members at whose address something listens. */
  readonly answering: readonly NodeId[];
  /** The state that the survivor has. */
  readonly state: ClusterState;
  readonly nameOf: NameOf;
}

/** Returns why this member may not recover the site, with advice; null if it may. */
export function whyNotRecoverSite(view: SurvivorView, site: SiteFacts): string | null {
  const { id, members, state, nameOf } = view;
  const { name, siteMembers, kept, reports } = site;
  if (!kept.includes(id)) return `${nameOf(id)} is no survivor in site ${name}: run the command on one that is`;
  if (siteMembers.length === members.length) {
    return `All members are in site ${name} already: start them, or leave --site out`;
  }

  const signOfLife = whyNotLost(view, site);
  if (signOfLife !== null) return signOfLife;
  const unreachable = kept.filter((memberId) => !reports.has(memberId));
  if (unreachable.length > 0) {
    return `No answer from ${unreachable.map(nameOf).join(", ")} of site ${name}, which may have the best copy. ` +
      "Start pgraft there. If a node is off for good, add it to --lost";
  }
  if (kept.length <= siteMembers.length / 2) {
    return `No majority of site ${name} is left: recover one node, with pgraft recover and without --site`;
  }

  const chosen = recoveringMemberOf(site);
  if (chosen !== id) return `Run the command on ${nameOf(chosen ?? 0)}: no member of site ${name} has a newer Raft log`;
  return survivorsOf(state, site).length === 0 ? `No member of site ${name} has a copy of the database` : null;
}

/**
 * Chooses the member that must run the command: the one with the newest Raft log, which knows every epoch that any
 * survivor has pledged (R15). All members rank alike, so only one of two concurrent commands proceeds.
 */
function recoveringMemberOf({ reports, kept }: SiteFacts): NodeId | undefined {
  const candidates = [...reports]
    .filter(([id]) => kept.includes(id))
    .map(([id, { lastTerm, lastIndex, walEnd }]) => ({ id, lastTerm, lastIndex, hasData: walEnd ? 1 : 0 }));
  candidates.sort((a, b) =>
    b.lastTerm - a.lastTerm || b.lastIndex - a.lastIndex || b.hasData - a.hasData || a.id - b.id
  );
  return candidates[0]?.id;
}

/** Returns evidence that the rest of the cluster may still be running, or null if there is none. */
function whyNotLost(
  { members, answering, nameOf }: SurvivorView,
  { siteMembers, kept, reports, serving }: SiteFacts,
): string | null {
  for (const [id, { isLeader, isOpenPrimary }] of reports) {
    if (isLeader) return `The cluster has a majority: ${nameOf(id)} is its leader`;
    if (kept.includes(id)) continue;
    if (isOpenPrimary) return `${nameOf(id)} may be an open primary: run pgraft stop --postgres there first`;
    if (siteMembers.includes(id)) return `${nameOf(id)} answers, so it is not lost: take it out of --lost`;
    if (members.some((member) => member.id === id && member.role === "learner")) {
      return `${nameOf(id)} could recover its own site at the same time: stop it first`;
    }
  }

  // Refuse if most voters are reachable, either of all or of those outside of this site.
  const voters = members.filter(({ role }) => role !== "learner").map(({ id }) => id);
  for (const group of [voters, voters.filter((id) => !siteMembers.includes(id))]) {
    const reached = group.filter((id) => (answering.includes(id) || reports.has(id)) && !reports.get(id)?.isRemoved);
    if (reached.length <= group.length / 2) continue;
    return `A majority of the voters answers (${reached.map(nameOf).join(", ")}): let them go on, and nothing is lost`;
  }

  // A member that accepts connections but does not report its state cannot be ruled out as a primary.
  const unclear = [...new Set([...answering, ...serving])].filter((id) => !kept.includes(id) && !reports.has(id));
  if (unclear.length === 0) return null;
  return `Something listens for ${unclear.map(nameOf).join(", ")}, and may be an open primary: ` +
    "run pgraft stop --postgres there first";
}
