import { applyCommand, type ClusterCommand, EMPTY_STATE } from "../../../pg/cluster/mod.ts";
import { nextVoteChange, type PlacedNode } from "../../../pg/policy/mod.ts";
import { chance, pickRandom, randomBetween, schedule, traceLine } from "../raft/mod.ts";
import { checkCommitted } from "./checks.ts";
import { isPgLinkUp, isPgLinkUpBothWays, sendOverPgLink } from "./net.ts";
import {
  committedState,
  type Consensus,
  countSimEvent,
  isFrozen,
  type PgSim,
  type SimPgNode,
  type SimProposal,
} from "./node.ts";

/** How long a leader may be silent before an election. */
export const ELECTION_TIMEOUT_MS = 1000;
const HEARTBEAT_MS = 50;
const PROPOSAL_TIMEOUT_MS = 2000;

/** Makes an empty log. */
export function createConsensus(members: Iterable<number>): Consensus {
  return {
    states: [EMPTY_STATE],
    commands: [],
    results: [],
    members: new Set(members),
    learners: new Set(),
    term: 0,
    leader: 0,
    leaderGoodAtMs: -Infinity,
    timeoutMs: 100,
    pending: [],
  };
}

function isUp(sim: PgSim, node: SimPgNode | undefined): node is SimPgNode {
  return node?.agent !== null && node !== undefined && !isFrozen(sim, node);
}

/** Whether a node reaches a majority of the voters, itself included. */
function hasVoterQuorum(sim: PgSim, node: SimPgNode): boolean {
  const members = sim.consensus.members.difference(sim.consensus.learners);
  let reached = 0;
  for (const id of members) {
    const other = sim.nodes.get(id);
    if (isUp(sim, other) && isPgLinkUpBothWays(sim.net, node.id, id)) {
      reached += 1;
    }
  }
  return reached * 2 > members.size;
}

/** Periodically checks the leader, and elects a new one when needed. */
export function superviseElections(sim: PgSim): void {
  const { world, consensus } = sim;
  const leader = sim.nodes.get(consensus.leader);
  const leads = leader?.agent?.leads === consensus.term;
  if (isUp(sim, leader) && leads && hasVoterQuorum(sim, leader)) {
    consensus.leaderGoodAtMs = world.nowMs;
    if (sim.places.length > 0) moveVote(sim);
  } else {
    const goneMs = world.nowMs - consensus.leaderGoodAtMs;
    const isGone = !leads && leader !== undefined && !isFrozen(sim, leader);
    if (goneMs > (isGone ? 30 : consensus.timeoutMs)) electSimLeader(sim);
  }
  schedule(world, 20, () => superviseElections(sim));
}

/** The Raft group as its leader sees it. */
export function placedSimNodes(sim: PgSim): PlacedNode[] {
  const { members, learners, leader } = sim.consensus;
  return [...members].map((id) => ({
    ...sim.places[id - 1],
    id,
    isVoter: !learners.has(id),
    isReached: isUp(sim, sim.nodes.get(id)) && isPgLinkUpBothWays(sim.net, leader, id),
  }));
}

function moveVote(sim: PgSim): void {
  const { learners, leader } = sim.consensus;
  const nodes = placedSimNodes(sim);
  const change = nextVoteChange(committedState(sim), nodes, leader);
  if (change?.kind === "transfer") electSimLeader(sim);
  else if (change?.kind === "demote") learners.add(change.id);
  else if (change && nodes.some(({ id, isReached }) => id === change.id && isReached)) learners.delete(change.id);
}

/** Starts a new term, led by a random node that reaches a majority. */
export function electSimLeader(sim: PgSim): void {
  const { world, consensus, nodes } = sim;
  const able = [...nodes.values()].filter((node) =>
    consensus.members.has(node.id) && !consensus.learners.has(node.id) && isUp(sim, node) && hasVoterQuorum(sim, node)
  );
  const winner = pickRandom(world, able);
  if (!winner?.agent) return;
  consensus.term += 1;
  consensus.leader = winner.id;
  consensus.leaderGoodAtMs = world.nowMs;
  consensus.timeoutMs = ELECTION_TIMEOUT_MS * randomBetween(world, 1, 1.3);
  const { pending } = consensus;
  consensus.pending = [];
  for (const one of pending) if (chance(world, 0.5)) commit(sim, one);
  const { agent } = winner;
  agent.leads = consensus.term;
  agent.term = consensus.term;
  agent.leaderHint = winner.id;
  agent.ownIndex = Infinity;
  countSimEvent(sim, "leader changes");
  traceLine(world, () => `${winner.id} leads term ${consensus.term}`);
  const { term } = consensus;
  schedule(world, randomBetween(world, 2, 20), () => {
    if (consensus.term !== term || winner.agent !== agent) return;
    agent.ownIndex = consensus.states.length - 1;
    announceCommit(sim, winner);
  });
  sendHeartbeats(sim, winner, term);
}

function sendHeartbeats(sim: PgSim, node: SimPgNode, term: number): void {
  const { agent } = node;
  if (!agent || agent.leads !== term) return;
  if (sim.consensus.term === term && hasVoterQuorum(sim, node)) {
    announceCommit(sim, node);
    agent.leaderAtMs = sim.world.nowMs;
  } else if (sim.world.nowMs - agent.leaderAtMs > ELECTION_TIMEOUT_MS) {
    // Check-quorum: the leader steps down by itself, after a delay.
    agent.leads = 0;
    agent.leaderHint = 0;
    return;
  }
  schedule(sim.world, HEARTBEAT_MS, () => sendHeartbeats(sim, node, term));
}

function announceCommit(sim: PgSim, leader: SimPgNode): void {
  const { consensus, nodes, net } = sim;
  const index = consensus.states.length - 1;
  const { term } = consensus;
  for (const node of nodes.values()) {
    sendOverPgLink(net, leader.id, node.id, () => {
      const { agent } = node;
      if (!agent || term < agent.term) return;
      const hear = (): void => {
        if (node.agent !== agent) return;
        if (isFrozen(sim, node)) {
          schedule(sim.world, node.frozenUntilMs - sim.world.nowMs + 0.01, hear);
          return;
        }
        if (term > agent.term) agent.leads = 0;
        agent.term = Math.max(agent.term, term);
        agent.leaderHint = leader.id;
        agent.commit = Math.max(agent.commit, index);
        agent.leaderAtMs = sim.world.nowMs;
        applySoon(sim, node);
      };
      hear();
    });
  }
}

function applySoon(sim: PgSim, node: SimPgNode): void {
  const { agent } = node;
  const { world } = sim;
  if (!agent || agent.applied >= agent.commit) return;
  const lagMs = Math.max(0, agent.lagUntilMs - world.nowMs);
  const laterMs = chance(world, 0.2) ? randomBetween(world, 0, 15) : 0.05;
  schedule(world, lagMs + laterMs, () => {
    if (node.agent !== agent || agent.applied >= agent.commit) return;
    if (isFrozen(sim, node) || world.nowMs < agent.lagUntilMs) {
      applySoon(sim, node);
      return;
    }
    agent.applied = chance(world, 0.3) ? agent.applied + 1 : agent.commit;
    for (const listener of agent.listeners) listener();
    sim.hasWokenAgent = true;
    if (chance(world, 0.5)) node.durableApplied = agent.applied;
    applySoon(sim, node);
  });
}

/** Proposes a command. `done` gets the index, or null if the outcome is unknown. */
export function proposeSimCommand(
  sim: PgSim,
  node: SimPgNode,
  command: ClusterCommand,
  done: (index: number | null) => void,
): void {
  const { world, consensus, net } = sim;
  let isOver = false;
  const { agent } = node;
  const end = (index: number | null): void => {
    if (isOver || node.agent !== agent) return;
    isOver = true;
    done(index);
  };
  schedule(world, PROPOSAL_TIMEOUT_MS, () => end(null));
  const leaderId = agent?.leaderHint ?? 0;
  const leader = sim.nodes.get(leaderId);
  if (!leader) return;
  sendOverPgLink(net, node.id, leaderId, () => {
    const term = leader.agent?.leads ?? 0;
    if (term === 0) return;
    const one: SimProposal = {
      command,
      term,
      done: (index) =>
        sendOverPgLink(net, leaderId, node.id, () => {
          end(index);
        }),
    };
    if (term !== consensus.term) {
      // A deposed leader accepts the proposal, but it is never committed.
      countSimEvent(sim, "proposals to a deposed leader");
      return;
    }
    consensus.pending.push(one);
    replicate(sim, leader, one);
  });
}

function replicate(sim: PgSim, leader: SimPgNode, one: SimProposal): void {
  const { world, consensus } = sim;
  schedule(world, randomBetween(world, 0.5, 5), () => {
    if (!consensus.pending.includes(one) || one.term !== consensus.term) return;
    if (!isUp(sim, leader) || !hasVoterQuorum(sim, leader)) {
      schedule(world, 20, () => replicate(sim, leader, one));
      return;
    }
    consensus.pending = consensus.pending.filter((other) => other !== one);
    commit(sim, one);
    announceCommit(sim, leader);
  });
}

function commit(sim: PgSim, { command, done }: SimProposal): void {
  const { commands, states, results } = sim.consensus;
  const before = states.at(-1) ?? EMPTY_STATE;
  const { state, result } = applyCommand(before, command);
  commands.push(command);
  states.push(state);
  results.push(result);
  const index = states.length - 1;
  traceLine(sim.world, () => {
    const short = JSON.stringify(command).slice(0, 220);
    const why = result.kind === "refused" ? ` REFUSED: ${result.why}` : "";
    return `log ${index}: ${short}${why}`;
  });
  checkCommitted(sim, before, state, command, result);
  done(index);
}

/** Runs a read-index. `done` gets the index up to which the node must apply (R15). */
export function readIndex(sim: PgSim, node: SimPgNode, done: (index: number) => void): void {
  const { net, consensus } = sim;
  const leaderId = node.agent?.leaderHint ?? 0;
  const leader = sim.nodes.get(leaderId);
  if (!leader) return;
  sendOverPgLink(net, node.id, leaderId, () => {
    const { agent } = leader;
    if (!agent || agent.leads !== consensus.term) return;
    if (consensus.leader !== leaderId || agent.ownIndex === Infinity) return;
    const index = consensus.states.length - 1;
    if (!hasVoterQuorum(sim, leader)) return;
    if (isPgLinkUp(net, leaderId, node.id)) {
      sendOverPgLink(net, leaderId, node.id, () => done(index));
    }
  });
}
