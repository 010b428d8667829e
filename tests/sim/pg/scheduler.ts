import type { Clock } from "../../../base/mod.ts";
import { InstanceError } from "../../../pg/instance/mod.ts";
import { type AgentStep, isWaiting } from "../../../pg/policy/mod.ts";
import { randomBetween, schedule, traceLine } from "../raft/mod.ts";
import {
  clockOf,
  countSimEvent,
  type CrashPoint,
  isFrozen,
  type PgSim,
  type SimAgent,
  type SimPgNode,
} from "./node.ts";

/** The shortest delay. Time passes with every event, so no loop of an agent can stop the clock. */
const MIN_DELAY_MS = 0.01;
/** As with `setTimeout`. */
const MIN_TIMER_MS = 1;
const POLL_MS = 2;

/** The bounds of a random duration. */
type Duration = readonly [minMs: number, maxMs: number];

/**
 * Runs one agent on virtual time. Only the scheduler's events resume the agent: they wait while the node is frozen, and
 * are dropped after a crash, which leaves the agent's promises pending for ever.
 *
 * The model changes only within these events. An `InstanceError` goes to the agent. Any other error ends the run, so the
 * agent can't catch a violation.
 */
export class Scheduler {
  readonly sim: PgSim;
  readonly node: SimPgNode;
  readonly agent: SimAgent;
  readonly clock: Clock;
  /** The actions of the current step so far. */
  #actions = 0;
  /** The crash point that was pending when the current step began, if it is for this kind of step. */
  #crashPoint: CrashPoint | null = null;

  constructor(sim: PgSim, node: SimPgNode, agent: SimAgent) {
    this.sim = sim;
    this.node = node;
    this.agent = agent;
    this.clock = {
      nowMs: () => clockOf(sim, node),
      after: (delayMs, run) => {
        let isCancelled = false;
        this.schedule(Math.max(MIN_TIMER_MS, delayMs / node.clockRate + MIN_DELAY_MS), () => {
          if (isCancelled) return;
          sim.hasWokenAgent = true;
          run();
        });
        return { cancel: () => void (isCancelled = true) };
      },
    };
  }

  /** Schedules an event in the agent's process. */
  schedule(delayMs: number, run: () => void): void {
    const { sim, node, agent } = this;
    schedule(sim.world, Math.max(MIN_DELAY_MS, delayMs), () => {
      if (node.agent !== agent) return;
      if (isFrozen(sim, node)) this.schedule(node.frozenUntilMs - sim.world.nowMs, run);
      else run();
    });
  }

  /** Resolves with the result of `read`, which runs after a delay. */
  after<T>([minMs, maxMs]: Duration, read: () => T): Promise<T> {
    return new Promise((resolve, reject) => {
      this.schedule(randomBetween(this.sim.world, minMs, maxMs), () => {
        this.sim.hasWokenAgent = true;
        try {
          resolve(read());
        } catch (error) {
          if (!(error instanceof InstanceError)) throw error;
          reject(error);
        }
      });
    });
  }

  /** The same for an action, which changes something. A crash point strikes before it. */
  act<T>(duration: Duration, change: () => T): Promise<T> {
    const { sim, node } = this;
    const point = this.#crashPoint;
    if (point && point === sim.crashPoint && point.after === this.#actions++) {
      sim.crashPoint = null;
      countSimEvent(sim, `ambush: ${point.kind}`);
      schedule(sim.world, 0, () => point.strike(node));
    }
    return this.after(duration, change);
  }

  /** Returns whether a condition came true in time. */
  until(timeoutMs: number, holds: () => boolean): Promise<boolean> {
    const { sim } = this;
    const endMs = sim.world.nowMs + timeoutMs;
    return new Promise((resolve) => {
      const poll = (): void => {
        const isHeld = holds();
        if (!isHeld && sim.world.nowMs < endMs) return this.schedule(POLL_MS, poll);
        sim.hasWokenAgent = true;
        resolve(isHeld);
      };
      this.schedule(0, poll);
    });
  }

  /** Notes the step that the agent has planned. A job goes on while the agent's loop waits. */
  onStep(step: AgentStep): void {
    const { sim, node, agent } = this;
    countSimEvent(sim, `step: ${step.kind}`);
    const isJob = agent.step === "clone" || agent.step === "rewind" || agent.step === "upgrade_work";
    if (isJob && isWaiting(step)) return;
    if (!isWaiting(step)) traceLine(sim.world, () => `${node.id} ${JSON.stringify(step).slice(0, 160)}`);
    agent.step = step.kind;
    this.#actions = 0;
    this.#crashPoint = sim.crashPoint?.kind === step.kind ? sim.crashPoint : null;
  }
}
