import {
  type Clock,
  createWaker,
  messageOf,
  type Waker,
} from "../../base/mod.ts";
import {
  type ClusterCommand,
  type ClusterPhase,
  type ClusterState,
  type CommandResult,
  type DataMember,
  encodeClusterCommand,
  type MemberId,
} from "../../pg/cluster/mod.ts";
import {
  decide,
  type Decision,
  isStopPrepared,
  type Observation,
  type PolicyInput,
  type PolicySettings,
} from "../../pg/policy/mod.ts";
import type { ProposeOptions, RaftServer, Term } from "../../raft/mod.ts";
import type { CallDeadline } from "../platform/http/problem.ts";
import { logger } from "../platform/observe/logger.ts";
import { createPartProposer, proposeStep } from "../platform/state/propose.ts";
import type { AgentReports } from "./agent_reports.ts";

/** How long a new leader waits for its first entry to be applied before it retries. */
const CONFIRM_TIMEOUT_MS = 1000;
/** How long a decision may take to be committed. */
const PROPOSE_TIMEOUT_MS = 2000;

const LOG = logger("ha");
/** The leader's poll interval in a healthy cluster. Reports wake it earlier. */
export const POLICY_IDLE_POLL_MS = 500;
/** The poll interval while an epoch starts or a report is overdue. */
export const POLICY_FAST_POLL_MS = 25;
/** The poll interval once that condition has lasted for {@linkcode ALERT_MS}. */
export const POLICY_SLOW_POLL_MS = 100;
/** Agents report more often than this. */
const REPORT_OVERDUE_MS = 600;
/** How long the fastest polling lasts. */
const ALERT_MS = 3000;

/** Options of {@linkcode startPolicyLoop}. */
interface PolicyLoopOptions {
  readonly raft: RaftServer;
  readonly reports: AgentReports;
  readonly clock: Clock;
  readonly settings: PolicySettings;
  readonly proposer: Proposer;
  state(): ClusterState;
}

/** The loop that runs the failover policy while this node is the Raft leader. */
export interface PolicyLoop {
  /** Wakes the loop to evaluate the policy at once. */
  wake(): void;
  /** Evaluates the policy on this node's view, without proposing anything. */
  evaluate(): { readonly input: PolicyInput; readonly decision: Decision };
  stop(): Promise<void>;
}

interface PolicyLoopState {
  readonly options: PolicyLoopOptions;
  stopped: boolean;
  readonly waker: Waker;
  /** The last term in which this leader applied an entry of that term (R10). */
  confirmedTerm: Term;
  phase: string;
  phaseSinceMs: number;
  lastLogged: string;
}

/** Starts the policy loop of a node. */
export function startPolicyLoop(options: PolicyLoopOptions): PolicyLoop {
  const loop: PolicyLoopState = {
    options,
    stopped: false,
    waker: createWaker(options.clock),
    confirmedTerm: 0,
    phase: "",
    phaseSinceMs: options.clock.nowMs(),
    lastLogged: "",
  };
  const running = run(loop);
  const { wake } = loop.waker;
  return {
    wake,
    evaluate: () => evaluatePolicy(loop),
    async stop(): Promise<void> {
      loop.stopped = true;
      wake();
      await running;
    },
  };
}

async function run(loop: PolicyLoopState): Promise<void> {
  while (!loop.stopped) {
    try {
      if (await mayDecide(loop)) await decideOnce(loop);
    } catch (error) {
      LOG.info("A decision was not committed", { reason: messageOf(error) });
    }
    if (!loop.stopped) await loop.waker.sleep(sleepMs(loop));
  }
}

/** A follower can poll slowly: it is woken when it becomes the leader. */
function sleepMs({ options, phaseSinceMs }: PolicyLoopState): number {
  const { raft, reports, clock } = options;
  if (raft.leadership().role !== "leader") return POLICY_IDLE_POLL_MS;
  const phaseMs = clock.nowMs() - phaseSinceMs;
  return policyPollIntervalMs(options.state(), reports.observations(), phaseMs);
}

/** A leader may decide only after it has applied all entries committed before its term (R10). */
async function mayDecide(loop: PolicyLoopState): Promise<boolean> {
  const { raft } = loop.options;
  const { role, term } = raft.leadership();
  if (role !== "leader") return false;
  if (loop.confirmedTerm === term) return true;
  await raft.read(() => {}, { timeoutMs: CONFIRM_TIMEOUT_MS });
  const now = raft.leadership();
  if (now.role !== "leader" || now.term !== term) return false;
  loop.confirmedTerm = term;
  return true;
}

async function decideOnce(loop: PolicyLoopState): Promise<void> {
  const { proposer } = loop.options;
  const { decision: { command, findings } } = evaluatePolicy(loop);
  logDecision(loop, findings.map(({ text }) => text).join("; "), command);
  if (!command) return;
  const result = await proposer.propose(command, {
    timeoutMs: PROPOSE_TIMEOUT_MS,
    forward: false,
  });
  if (result.kind === "refused") {
    LOG.info(`The state machine refused a policy decision: ${result.why}`);
  }
  loop.waker.wake();
}

function logDecision(
  loop: PolicyLoopState,
  why: string,
  command: ClusterCommand | null,
): void {
  if (!command) return;
  const text = `Deciding: ${command.type}; ${why}`;
  if (text === loop.lastLogged) return;
  loop.lastLogged = text;
  const isGrave = command.type === "attempt" || command.type === "grant";
  if (isGrave) LOG.warning(text);
  else LOG.info(text);
}

function evaluatePolicy(
  loop: PolicyLoopState,
): { readonly input: PolicyInput; readonly decision: Decision } {
  const { raft, reports, clock, settings } = loop.options;
  const state = loop.options.state();
  const { phase } = state;
  // A pending switchover has its own deadline, so it counts as a separate phase here.
  const handover = phase.kind === "open" ? phase.handover?.number ?? 0 : 0;
  const epoch = "epoch" in phase ? phase.epoch : 0;
  const observations = reports.observations();
  const isPrepared = isStopPrepared(state, observations);
  const name = `${phase.kind} ${epoch} ${handover} ${isPrepared}`;
  const nowMs = clock.nowMs();
  if (name !== loop.phase) {
    loop.phase = name;
    loop.phaseSinceMs = nowMs;
  }
  const input: PolicyInput = {
    observations,
    settings,
    phaseMs: nowMs - loop.phaseSinceMs,
    raftMembers: raft.status().members.map(({ id }) => id),
    wallMs: Date.now(),
  };
  return { input, decision: decide(state, input) };
}

/** The part of the replicated state that determines the poll interval. */
interface PolicyPollState {
  readonly phase: ClusterPhase;
  readonly members: ReadonlyMap<MemberId, Pick<DataMember, "away">>;
}

/**
 * Returns the leader's next poll interval. Only polling detects silence, and any delay lengthens a failover.
 *
 * @param state The replicated state.
 * @param observations What is known of the members.
 * @param phaseMs For how long the phase has lasted.
 * @returns The interval in milliseconds.
 */
export function policyPollIntervalMs(
  { phase, members }: PolicyPollState,
  observations: ReadonlyMap<MemberId, Pick<Observation, "silentMs">>,
  phaseMs: number,
): number {
  if (phase.kind !== "open" || phase.handover) {
    return phaseMs < ALERT_MS ? POLICY_FAST_POLL_MS : POLICY_SLOW_POLL_MS;
  }
  const unheardMs = [...members]
    .filter(([, { away }]) => !away)
    .map(([id]) => observations.get(id)?.silentMs ?? Infinity)
    .filter((silentMs) => silentMs >= REPORT_OVERDUE_MS);
  if (unheardMs.length === 0) return POLICY_IDLE_POLL_MS;
  return Math.min(...unheardMs) < ALERT_MS
    ? POLICY_FAST_POLL_MS
    : POLICY_SLOW_POLL_MS;
}

/** Proposes cluster commands to Raft. */
export interface Proposer {
  /**
   * Resolves with the command's result once it is applied here.
   *
   * @throws {RaftError} If the command was not committed in time, or the outcome is unknown.
   */
  propose(
    command: ClusterCommand,
    options?: ProposeOptions,
  ): Promise<CommandResult>;
  /** Proposes a command as one step of a request, within the request's deadline. */
  proposeFor(
    command: ClusterCommand,
    end: CallDeadline,
  ): Promise<CommandResult>;
}

/** Creates a proposer on a Raft server. */
export function createProposer(
  raft: Pick<RaftServer, "proposeOperation">,
): Proposer {
  const commit = createPartProposer(raft);
  const stepOf = (command: ClusterCommand) =>
    ({ part: "cluster", data: encodeClusterCommand(command) }) as const;
  return {
    propose: async (command, options = {}) =>
      resultOf(await commit({ ...stepOf(command), once: null }, options)),
    proposeFor: async (command, end) =>
      resultOf(await proposeStep(commit, stepOf(command), end)),
  };
}

function resultOf(bytes: Uint8Array): CommandResult {
  return JSON.parse(new TextDecoder().decode(bytes));
}
