import {
  type Clock,
  createWaker,
  messageOf,
  type Waker,
} from "../../base/mod.ts";
import type { ClusterCommand, ClusterState } from "../../pg/cluster/mod.ts";
import {
  decide,
  type Decision,
  isStopPrepared,
  type PolicyInput,
  type PolicySettings,
} from "../../pg/policy/mod.ts";
import type { RaftServer, Term } from "../../raft/mod.ts";
import { logger } from "../observe/mod.ts";
import type { AgentReports } from "./agent_reports.ts";
import {
  POLICY_IDLE_POLL_MS,
  policyPollIntervalMs,
} from "./policy_interval.ts";
import type { Proposer } from "./proposer.ts";

/** How long a new leader waits for its first entry to be applied before it retries. */
const CONFIRM_TIMEOUT_MS = 1000;
/** How long a decision may take to be committed. */
const PROPOSE_TIMEOUT_MS = 2000;

const LOG = logger("ha");

/** Options of {@linkcode startPolicyLoop}. */
export interface PolicyLoopOptions {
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
