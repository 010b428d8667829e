/**
 * Drives the failover policy. On the Raft leader, the loop passes the replicated state and the agents' reports to the
 * pure function `decide`, and commits the command that it returns. Reports and state changes wake the loop. A timer
 * covers the case that reports stop arriving: it fires rarely in a healthy cluster, and often while a deadline may
 * expire.
 *
 * @module
 */
import { delayToNextTick, messageOf, type NameOf, Waker } from "../../base/mod.ts";
import type { AgentReports } from "../../pg/agent/mod.ts";
import {
  type ClusterCommand,
  type ClusterPhase,
  type ClusterState,
  type DatabaseNode,
  failoverDeadlines,
  failoverTimeoutMs,
  type MemberId,
  primaryId,
} from "../../pg/cluster/mod.ts";
import {
  betterConnectedLeader,
  currentReport,
  decide,
  type Decision,
  isStopPrepared,
  type Observation,
  type Observations,
  type PolicyInput,
} from "../../pg/policy/mod.ts";
import type { Term } from "../../raft/mod.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { describeEpochEnd } from "./history_messages.ts";
import { explainFinding, type Explanation } from "./policy_messages.ts";
import { CLUSTER, onClusterChange } from "./state.ts";

/** How long a new leader waits for its first entry to be applied before it retries. */
const CONFIRM_TIMEOUT_MS = 1000;
/** How long a decision may take to be committed. */
const PROPOSE_TIMEOUT_MS = 2000;

const LOG = logger("ha");

/** The leader's poll interval in a healthy cluster. A report with a significant change wakes it earlier. */
export const POLICY_IDLE_POLL_MS = 500;
/** The poll interval while the primary changes or a report is overdue. Any report then wakes the leader earlier. */
export const POLICY_FAST_POLL_MS = 100;
/** Agents report more often than this. */
const REPORT_OVERDUE_MS = 600;

/** Runs the failover policy while this node is the Raft leader. */
export class PolicyLoop {
  readonly #waker: Waker;
  /** The last term in which this leader applied an entry of that term; 0 for none. See `#mayDecide`. */
  #confirmedTerm: Term = 0;
  /** Identifies the current phase, and when this node first saw it as the leader. The policy's timeouts count from then. */
  #phase = { name: "", sinceMs: 0 };
  /** The last decision logged, so that one which is retried is logged once. */
  #lastLogged = "";
  /** The current poll interval; null on a follower. */
  #intervalMs: number | null = null;

  constructor(private readonly node: LocalNode, private readonly reports: AgentReports) {
    this.#waker = new Waker(node.clock);
    reports.listeners.push((hasChanged) => {
      if (hasChanged || this.#intervalMs === POLICY_FAST_POLL_MS) this.#waker.wake();
    });
  }

  /** Runs until the signal aborts. It continues while the node stops, since its own agent may need a switchover. */
  async run(signal: AbortSignal): Promise<void> {
    const { wake } = this.#waker;
    const unsubscribe = onClusterChange(this.node, wake);
    signal.addEventListener("abort", wake);
    this.#phase = { name: "", sinceMs: this.node.clock.nowMs() };
    while (!signal.aborted) {
      try {
        if (await this.#mayDecide()) await this.#decide();
      } catch (error) {
        // Failover must outlive any error, such as a lost leadership. The next round decides afresh.
        LOG.info("decision_not_committed", "Could not commit a cluster state change", { reason: messageOf(error) });
      }
      if (!signal.aborted) await this.#sleep();
    }
    unsubscribe();
  }

  /** Evaluates the policy on this node's view. It changes nothing, so a status request cannot start a timeout. */
  evaluate(): { readonly input: PolicyInput; readonly decision: Decision } {
    const { raft, clock, config, electionTimeoutMs } = this.node;
    const state = this.node.state(CLUSTER);
    const observations = this.reports.observations();
    const isKnownPhase = phaseKey(state, observations) === this.#phase.name;

    // A node that is being replaced leaves Raft for a moment. Forgetting it then would lower the number of required
    // standbys until its clone is done (R6).
    const replaced = [...state.members.values()].filter(({ id, leaving }) =>
      !leaving && this.node.state(MEMBER_TABLE).get(id)?.isReplaced
    );
    const input: PolicyInput = {
      observations,
      settings: {
        ...failoverDeadlines(electionTimeoutMs, failoverTimeoutMs(state)),
        adopts: config.cluster.adopt,
      },
      phaseMs: isKnownPhase ? clock.nowMs() - this.#phase.sinceMs : 0,
      raftMembers: [...raft.status().members, ...replaced].map(({ id }) => id),
      wallMs: Date.now(),
    };
    return { input, decision: decide(state, input) };
  }

  /** A follower needs no timer: it is woken when it becomes the leader. */
  #sleep(): Promise<void> {
    const { node, reports } = this;
    const isLeader = node.raft.leadership().role === "leader";
    this.#intervalMs = isLeader ? policyPollIntervalMs(node.state(CLUSTER), reports.observations()) : null;
    if (this.#intervalMs === null) return this.#waker.sleep();
    return this.#waker.sleep(delayToNextTick(node.clock.nowMs(), this.#intervalMs));
  }

  /**
   * Whether this node is the leader and has applied an entry of its own term. Until then its state may lack decisions
   * of the previous leader, and it could choose a primary from outdated information (R10).
   */
  async #mayDecide(): Promise<boolean> {
    const { raft } = this.node;
    const { role, term } = raft.leadership();
    if (role !== "leader") return false;
    if (this.#confirmedTerm === term) return true;

    // A linearizable read returns only once the state machine has caught up with the committed log.
    await raft.read(() => {}, { timeoutMs: CONFIRM_TIMEOUT_MS });
    // The leadership may have changed during the read.
    const current = raft.leadership();
    if (current.role !== "leader" || current.term !== term) return false;
    this.#confirmedTerm = term;
    return true;
  }

  async #transferLeadershipIfCutOff(input: PolicyInput): Promise<void> {
    const { node } = this;
    const state = node.state(CLUSTER);
    if (currentReport(input.observations, primaryId(state)) !== null) return;
    const primary = node.otherMembers().find(({ id }) => id === primaryId(state));
    if (!primary) return;

    const voters = node.raft.status().members.filter(({ role }) => role !== "learner")
      .map((member) => ({ id: member.id, isReached: node.isReachable(member) }));
    // An agent that is connected but stalled is equally silent to every leader, so the connection must be silent too.
    const reportAgeMs = input.observations.get(primary.id)?.silentMs ?? 0;
    const cutOffMs = Math.min(reportAgeMs, node.msSinceLastData(primary) ?? Infinity);
    const target = betterConnectedLeader(state, voters, input, cutOffMs);
    if (target === null) return;
    await node.raft.transferLeadership(target, { timeoutMs: node.electionTimeoutMs });
    LOG.info("leadership_handed_over", `Made ${node.nameOf(target)} the Raft leader, because it reaches the primary`);
  }

  async #decide(): Promise<void> {
    const name = phaseKey(this.node.state(CLUSTER), this.reports.observations());
    if (name !== this.#phase.name) this.#phase = { name, sinceMs: this.node.clock.nowMs() };
    const { input, decision: { command, findings } } = this.evaluate();
    if (!command) return await this.#transferLeadershipIfCutOff(input);

    const state = this.node.state(CLUSTER);
    const explanations = findings.map((finding) => explainFinding(state, finding));
    const why = explanations.map(({ text }) => text).join("; ");
    const key = `${command.type} ${"epoch" in command ? command.epoch : ""} ${why}`;
    if (key !== this.#lastLogged) logDecision(command, state, explanations, this.node.nameOf);
    this.#lastLogged = key;

    // Never forward: the decision rests on this leader's observations.
    const result = await this.node.internal.propose(CLUSTER, command, {
      timeoutMs: PROPOSE_TIMEOUT_MS,
      forward: false,
    });
    if (result.kind === "refused") {
      LOG.info("decision_rejected", "Cluster state change was rejected", { reason: result.why });
    }
    // The next step may be due already, so skip the sleep.
    this.#waker.wake();
  }
}

/** Returns a key that changes whenever the policy's phase timer must restart. */
function phaseKey(state: ClusterState, observations: Observations): string {
  const { phase } = state;
  const epoch = "epoch" in phase ? phase.epoch : 0;
  // A pending switchover has its own deadline, so it counts as a separate phase.
  const switchover = phase.kind === "open" ? phase.switchover?.number ?? 0 : 0;
  return `${phase.kind} ${epoch} ${switchover} ${isStopPrepared(state, observations)}`;
}

/** Only a change of primary that nobody has asked for is a warning. */
function logDecision(
  command: ClusterCommand,
  state: ClusterState,
  explanations: readonly Explanation[],
  nameOf: NameOf,
): void {
  const nameIfAny = (id?: number | null): string | undefined => id ? nameOf(id) : undefined;
  let details = explanations;
  switch (command.type) {
    case "attempt": {
      const { reason: cause, detail, epoch } = command;
      const fields = { primary: nameIfAny(primaryId(state)), cause, reason: describeEpochEnd(detail, nameOf), epoch };
      if (cause === "switchover" || cause === "upgrade") {
        return LOG.info("primary_change_started", "Starting a planned change of primary", fields);
      }
      const message = cause === "restart" ? "Selecting a primary after a restart" : "Starting failover";
      LOG.warning("failover_started", message, fields);
      details = explanations.filter(({ code }) => code !== cause);
      break;
    }
    case "grant":
      LOG.info("primary_selected", `Selected ${nameOf(command.winner.id)} as the new primary`, {
        epoch: command.epoch,
      });
      break;
    case "catch_up":
      LOG.info("candidate_preparing", "Preparing a standby for promotion", {
        candidate: nameIfAny(command.catchUp?.target.id),
        epoch: command.epoch,
      });
      break;
    case "cancel_switchover":
      return LOG.info("switchover_canceled", "Canceling switchover: target is unreachable or was not ready in time");
    default:
      return LOG.debug(`Proposing ${command.type}`, { reasons: explanations.map(({ text }) => text) });
  }
  for (const { code, member, text } of details) {
    LOG.info("primary_change_finding", "Reason for the failover or the choice of primary", {
      finding: code,
      affected_node: nameIfAny(member),
      detail: text,
    });
  }
}

/** The part of the replicated state that determines the poll interval. */
interface PolicyPollState {
  readonly phase: ClusterPhase;
  readonly members: ReadonlyMap<MemberId, Pick<DatabaseNode, "away">>;
}

/** Returns the leader's poll interval. Only polling detects that reports have stopped. */
export function policyPollIntervalMs(
  { phase, members }: PolicyPollState,
  observations: ReadonlyMap<MemberId, Pick<Observation, "silentMs">>,
): number {
  const hasStablePrimary = phase.kind === "open" && !phase.switchover;
  if (!hasStablePrimary) return POLICY_FAST_POLL_MS;

  for (const [id, member] of members) {
    const silentMs = observations.get(id)?.silentMs ?? Infinity;
    // A node that has announced its shutdown is not expected to report.
    if (!member.away && silentMs >= REPORT_OVERDUE_MS) return POLICY_FAST_POLL_MS;
  }
  return POLICY_IDLE_POLL_MS;
}
