import { join } from "node:path";
import { type HostPort, isListening, type NameOf, pathExists, pollUntil, Scope, systemClock } from "../../base/mod.ts";
import { loadDurableState } from "../../pg/agent/mod.ts";
import {
  type ClusterState,
  copyOf,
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
import { openCredentials } from "../platform/tls/credentials.ts";
import { Peers, type RemoteCall } from "../platform/peers/peers.ts";
import type { NodeMachine } from "../platform/state/machine.ts";
import { MEMBER_TABLE } from "../platform/state/parts.ts";

/** How long another member has to answer. */
export const REACH_TIMEOUT_MS = 3000;
/** A member that is kept reads its WAL from the last checkpoint on before it answers. */
const WAL_TIMEOUT_MS = 60_000;
/** A member that has just run the command itself needs a moment to start again. */
const RETRY = { timeoutMs: 5000, everyMs: 250 };

/** What a member tells one that is about to recover a site. */
export interface Standing {
  readonly lastTerm: Term;
  readonly lastIndex: Index;
  readonly isLeader: boolean;
  /** A member that was fenced no longer votes. */
  readonly isRemoved?: boolean;
  /** True in doubt. */
  readonly isOpenPrimary: boolean;
  /** See {@linkcode readWalEnd}. Null too if it was not asked for. */
  readonly walEnd: Position | null;
}

/** The facts from which the recovery of a site is planned (R48). */
export interface SiteSurvey {
  readonly name: string;
  /** All members of the site. */
  readonly inside: readonly NodeId[];
  /** Those that the operator has not named as lost. */
  readonly kept: readonly NodeId[];
  /** Of all members that have answered, this one too. */
  readonly standings: ReadonlyMap<NodeId, Standing>;
  /** The members at whose PostgreSQL address something listens. */
  readonly serving: readonly NodeId[];
}

/** Reads the epoch that the copy followed last, and the end of its WAL, from the files (R13). */
export async function readWalEnd({ node, postgresql }: NodeConfig): Promise<Position | null> {
  if (!postgresql.managed || await pathExists(rewindMarker(postgresql.dataDir))) return null;
  const { epoch } = await loadDurableState(join(node.dataDir, "ha"));
  const control = await readControl(postgresql.dataDir);
  if (!control.ok || epoch <= 0) return null;
  const reader = new WalReader(postgresql.dataDir, control.value.segmentBytes, control.value.redoLsn);
  await reader.read(Infinity);
  return { epoch, lsn: reader.endLsn };
}

/** Makes a running node answer the members that recover a site. */
export function serveStanding({ node, local, reports }: Ha): void {
  node.peers.define("standing", async (withWal: boolean): Promise<Standing> => {
    const walEnd = withWal ? await readWalEnd(node.config) : null;
    const { lastTerm, lastIndex, role } = node.raft.status();
    const isRemoved = node.stage === "removed";
    const own = isRemoved ? null : reports.report(node.id);
    // An agent that has started without a majority does not report, and may have found its primary running.
    const isOpenPrimary = own?.primary?.open ??
      (own?.role !== "standby" && local?.instance.processes.isOccupied() === true);
    return { lastTerm, lastIndex, isLeader: role === "leader" && !isRemoved, isRemoved, isOpenPrimary, walEnd };
  });
}

/** Returns those at whose address any process listens, even a frozen one. */
export async function answeringOf<T>(
  all: readonly T[],
  addressOf: (one: T) => HostPort | null | undefined,
): Promise<T[]> {
  const answers = await Promise.all(all.map(addressOf).map((one) => one && isListening(one, REACH_TIMEOUT_MS)));
  return all.filter((_, at) => answers[at]);
}

/**
 * Opens the peer port in place of the suspended node, until `held` is disposed of, and returns what surveys the site.
 * It answers too, so that two commands at once agree on which of them goes on.
 */
export async function openSiteSurvey(
  config: NodeConfig,
  { former, formerEnd, raft }: SingleMemberCluster,
  machine: NodeMachine,
  name: string,
  lost: readonly NodeId[],
  held: AsyncDisposableStack,
): Promise<() => Promise<SiteSurvey>> {
  const credentials = held.use(await openCredentials(config));
  // With nothing committed, it tells nobody that they were removed.
  const peers = new Peers(config, new Scope(AbortSignal.abort()), () => 0);
  const own = async (): Promise<Standing> => ({
    ...formerEnd,
    isLeader: false,
    isOpenPrimary: false,
    walEnd: await readWalEnd(config),
  });
  const call: RemoteCall<boolean, Standing> = peers.define("standing", own);
  await peers.loadKeys();
  peers.membership.follow({ index: 1, configuration: former });
  const noSecret = new TextEncoder().encode(crypto.randomUUID());
  await peers.listen(raft.status().incarnation, () => noSecret, credentials.certificates.peers);
  held.defer(() => peers.transport.stop());

  const state = machine.get(CLUSTER);
  const ids = former.members.map(({ id }) => id);
  const inside = ids.filter((id) => siteOf(state.members.get(id) ?? machine.get(MEMBER_TABLE).get(id)) === name);
  const kept = inside.filter((id) => !lost.includes(id));
  const ask = (member: Member): Promise<Standing | null> => {
    if (member.id === config.node.id) return own();
    if (!kept.includes(member.id)) return call(member, false, { timeoutMs: REACH_TIMEOUT_MS }).catch(() => null);
    const once = (): Promise<Standing | null> => call(member, true, { timeoutMs: WAL_TIMEOUT_MS }).catch(() => null);
    return pollUntil(once, { clock: systemClock(), ...RETRY });
  };
  return async () => {
    const [serving, answers] = await Promise.all([
      answeringOf(ids, (id) => state.members.get(id)),
      Promise.all(former.members.map(ask)),
    ]);
    const standings = new Map(ids.flatMap((id, at) => answers[at] ? [[id, answers[at]] as const] : []));
    return { name, inside, kept, standings, serving };
  };
}

/** The copies of the members that are kept. */
export function survivorsOf(state: ClusterState, { kept, standings }: SiteSurvey): MemberPosition[] {
  return kept.flatMap((id) => {
    const end = standings.get(id)?.walEnd;
    const hasCopy = end && copyOf(state, id) !== null && !state.members.get(id)?.leaving;
    return hasCopy ? [{ id, position: positionOf(state, end.epoch, end.lsn) }] : [];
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
export function whyNotRecoverSite(view: SurvivorView, site: SiteSurvey): string | null {
  const { id, members, state, nameOf } = view;
  const { name, inside, kept, standings } = site;
  if (!kept.includes(id)) return `${nameOf(id)} is no survivor in site ${name}: run the command on one that is`;
  if (inside.length === members.length) {
    return `All members are in site ${name} already: start them, or leave --site out`;
  }
  const alive = whyNotLost(view, site);
  if (alive !== null) return alive;
  const silent = kept.filter((one) => !standings.has(one));
  if (silent.length > 0) {
    return `No answer from ${silent.map(nameOf).join(", ")} of site ${name}, which may have the best copy. ` +
      "Start pgraft there. If a node is off for good, add it to --lost";
  }
  if (kept.length <= inside.length / 2) {
    return `No majority of site ${name} is left: recover one node, with pgraft recover and without --site`;
  }
  const [first] = [...standings].filter(([one]) => kept.includes(one)).sort(([aId, a], [bId, b]) =>
    b.lastTerm - a.lastTerm || b.lastIndex - a.lastIndex || Number(!a.walEnd) - Number(!b.walEnd) || aId - bId
  ).map(([one]) => one);
  if (first !== id) return `Run the command on ${nameOf(first ?? 0)}: no member of site ${name} has a newer Raft log`;
  return survivorsOf(state, site).length === 0 ? `No member of site ${name} has a copy of the database` : null;
}

function whyNotLost(
  { members, answering, nameOf }: SurvivorView,
  { inside, kept, standings, serving }: SiteSurvey,
): string | null {
  for (const [id, { isLeader, isOpenPrimary }] of standings) {
    if (isLeader) return `The cluster has a majority: ${nameOf(id)} is its leader`;
    if (kept.includes(id)) continue;
    if (isOpenPrimary) return `${nameOf(id)} may be an open primary: run pgraft stop --postgres there first`;
    if (inside.includes(id)) return `${nameOf(id)} answers, so it is not lost: take it out of --lost`;
    if (members.some((one) => one.id === id && one.role === "learner")) {
      return `${nameOf(id)} could recover its own site at the same time: stop it first`;
    }
  }
  const voters = members.filter(({ role }) => role !== "learner").map(({ id }) => id);
  for (const some of [voters, voters.filter((id) => !inside.includes(id))]) {
    const reached = some.filter((id) => (answering.includes(id) || standings.has(id)) && !standings.get(id)?.isRemoved);
    if (reached.length <= some.length / 2) continue;
    return `A majority of the voters answers (${reached.map(nameOf).join(", ")}): let them go on, and nothing is lost`;
  }
  const unclear = [...new Set([...answering, ...serving])].filter((id) => !kept.includes(id) && !standings.has(id));
  if (unclear.length === 0) return null;
  return `Something listens for ${unclear.map(nameOf).join(", ")}, and may be an open primary: ` +
    "run pgraft stop --postgres there first";
}
