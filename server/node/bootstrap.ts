import { type Clock, messageOf, pause } from "../../base/mod.ts";
import {
  type HttpTransport,
  OpeningRefusedError,
} from "../../raft/http/mod.ts";
import type { NodeId, RaftServer } from "../../raft/mod.ts";
import {
  askFounding,
  askToJoin,
  decideFounding,
  type Founder,
  foundersOf,
  type FoundingAnswer,
  type FoundingDecision,
  foundingIdOf,
  type FoundingMember,
  type Roster,
} from "../peers/mod.ts";
import { writeFounding } from "./founders_store.ts";

/** How often an empty node polls the other founding members. */
const ASK_INTERVAL_MS = 150;
/** How often a joining node repeats its request. */
const JOIN_INTERVAL_MS = 500;

/** The context in which a node with an empty directory bootstraps or joins a cluster. */
export interface Entry {
  readonly clusterId: string;
  readonly own: Founder;
  /** The founding members; empty for a node that joins. */
  readonly members: readonly FoundingMember[];
  /** Addresses of members of a running cluster. */
  readonly join: readonly string[];
  readonly directory: string;
  readonly http: HttpTransport;
  readonly raft: RaftServer;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** Called with the member list, so that this node accepts their messages. */
  readonly hear: (roster: Roster) => void;
  /** Called with a description of what the node waits for; null when the wait is over. */
  readonly progress: (waitingFor: string | null) => void;
  /** Called with this node's bootstrap state, which peers query. */
  readonly know: (answer: FoundingAnswer) => void;
}

/** Whether an empty node became a member, must request to join, or was stopped. */
export type EntryOutcome = "founded" | "must_join" | "stopped";

/**
 * Bootstraps the cluster with the other founding members, if all are empty (R34 in docs/failover.md).
 *
 * @param entry This node and its peers.
 * @returns Whether the cluster is founded, or exists already without this directory.
 */
export async function foundTogether(entry: Entry): Promise<EntryOutcome> {
  if (entry.members.length === 0) return "must_join";
  const { own, clusterId, clock, signal } = entry;
  while (!signal.aborted) {
    const refusals = new Map<NodeId, string>();
    const answers = await askAll(entry, refusals);
    const decision = decideFounding(clusterId, own, entry.members, answers);
    if (decision.kind === "found") {
      await found(entry, decision.founders);
      return "founded";
    }
    if (decision.kind === "wiped") return "must_join";
    tellWhatIKnow(entry, answers);
    entry.progress(describeWait(decision, refusals));
    await pause(clock, ASK_INTERVAL_MS, signal);
  }
  return "stopped";
}

/** Queries the other founding members. Collects the reasons of refused handshakes in `refusals`. */
async function askAll(
  { members, own, http, signal }: Entry,
  refusals: Map<NodeId, string>,
): Promise<Map<NodeId, FoundingAnswer | null>> {
  const others = members.filter(({ id }) => id !== own.id);
  const answers = await Promise.all(others.map(async (member) => {
    try {
      return await askFounding(http, member, signal);
    } catch (error) {
      if (error instanceof OpeningRefusedError) {
        refusals.set(member.id, error.message);
      }
      return null;
    }
  }));
  return new Map(others.map(({ id }, i) => [id, answers[i] ?? null]));
}

function tellWhatIKnow(
  { clusterId, own, members, know }: Entry,
  answers: ReadonlyMap<NodeId, FoundingAnswer | null>,
): void {
  const others = members.filter(({ id }) => id !== own.id);
  const founders = foundersOf(own, others, answers);
  const complete = founders.length === answers.size + 1;
  know({
    ...identityOf(own),
    foundingId: complete ? foundingIdOf(clusterId, founders) : "",
    founded: null,
  });
}

function identityOf(
  { incarnation, key }: Founder,
): Pick<FoundingAnswer, "incarnation" | "key"> {
  return key === undefined ? { incarnation } : { incarnation, key };
}

async function found(
  entry: Entry,
  founders: readonly Founder[],
): Promise<void> {
  const { own, clusterId, directory, raft } = entry;
  await writeFounding(directory, founders);
  await raft.bootstrap(founders);
  entry.know({
    ...identityOf(own),
    foundingId: foundingIdOf(clusterId, founders),
    founded: founders,
  });
  entry.progress(null);
}

function describeWait(
  { silent, disagreeing }: Extract<FoundingDecision, { kind: "wait" }>,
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
 * @param entry This node and its peers.
 * @param isMember Whether this node is a member yet.
 */
export async function joinCluster(
  entry: Entry,
  isMember: () => boolean,
): Promise<EntryOutcome> {
  const { own, http, signal, clock } = entry;
  const peers = [
    ...entry.join,
    ...entry.members.filter(({ id }) => id !== own.id).map((m) => m.address),
  ];
  const order = { kind: "join", ...own } as const;
  for (let at = 0; !signal.aborted && !isMember(); at++) {
    const where = peers[at % peers.length];
    if (!where) break;
    try {
      entry.hear(await askToJoin(http, where, order, signal));
      entry.progress(`Join accepted by ${where}; waiting for the leader`);
    } catch (error) {
      if (signal.aborted) break;
      entry.progress(
        `Requesting to join through ${where}: ${messageOf(error)}`,
      );
    }
    await pause(clock, JOIN_INTERVAL_MS, signal);
  }
  if (signal.aborted) return "stopped";
  entry.progress(null);
  return "founded";
}
