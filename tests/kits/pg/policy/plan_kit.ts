import type { ClusterState } from "../../../../pg/cluster/mod.ts";
import { type AgentStep, isWaiting, type LocalView, nextStep } from "../../../../pg/policy/mod.ts";
import { applyAccepted, copy } from "../cluster/state_kit.ts";
import { cutStandby, patchView, primaryServer } from "./policy_kit.ts";

export function nextStepKind(state: ClusterState, view: LocalView): AgentStep["kind"] {
  return nextStep(state, view).kind;
}

/** An empty data directory. */
export const EMPTY = { kind: "empty" } as const;

/** A directory that no server can start from. */
export const UNUSABLE = { kind: "unusable", why: "half" } as const;

/** A stopped server. */
export const STOPPED = { kind: "stopped" } as const;

/** Returns the local view after the agent has executed a step. */
export function effectOf(view: LocalView, step: AgentStep): LocalView {
  const { saved, rendered } = view;
  const server = view.server.kind === "standby" ? view.server : cutStandby();
  switch (step.kind) {
    case "pledge":
      return { ...view, saved: { ...saved, pledge: step.epoch } };
    case "cut_upstream":
      return {
        ...view,
        saved: { ...saved, upstream: null, pledge: step.pledge ?? saved.pledge },
        server: { ...server, receiver: false, streaming: false, isEndKnown: true },
      };
    case "set_logins":
      return patchView(view, { logins: { roles: step.members, users: [] } });
    case "set_slots":
      return patchView(view, { slots: step.wanted });
    case "set_rule":
      return { ...view, rendered: { ...rendered, rule: step.rule?.number ?? 0 } };
    case "close":
      return { ...view, rendered: { ...rendered, hba: "closed" }, server: { ...server, sessions: 0 } };
    case "unblock_replay":
      return { ...view, server: { ...server, replayLsn: server.endLsn, replayDone: true } };
    case "own":
      return { ...view, saved: { ...saved, epoch: step.epoch } };
    case "promote":
      return { ...view, server: primaryServer({ timeline: step.timeline }) };
    case "barrier":
      return patchView(view, { barrier: step.rule.number });
    case "open":
      return { ...view, rendered: { ...rendered, hba: "open" } };
    case "stop":
      return patchView(view, {
        server: STOPPED,
        rendered: { hba: null, rule: null, upstream: null },
        barrier: 0,
        slots: [],
      });
    case "start":
      return {
        ...view,
        server: cutStandby({ timeline: view.data.kind === "present" ? view.data.timeline : 1 }),
        rendered: { hba: "closed", rule: 0, upstream: null },
        saved: { ...saved, upstream: null },
      };
    case "follow":
      return {
        ...view,
        server: { ...server, receiver: true, streaming: true },
        saved: {
          ...saved,
          epoch: step.epoch,
          pledge: Math.max(saved.pledge, step.epoch),
          upstream: { id: step.upstream, epoch: step.epoch },
        },
      };
    default:
      return view;
  }
}

/** Returns the cluster state after a step's command, if any, is committed. */
export function committed(state: ClusterState, view: LocalView, step: AgentStep): ClusterState {
  const winner = copy(view.id, view.saved.incarnation ?? 0);
  switch (step.kind) {
    case "announce_promotion":
      return applyAccepted(state, { type: "promoted", epoch: step.epoch, winner, switchLsn: 100, atMs: 0 });
    case "announce_opening":
      return applyAccepted(state, {
        type: "opened",
        epoch: step.epoch,
        winner,
        rule: step.rule,
        barrierAtMs: 0,
        gapMs: null,
        atMs: 0,
      });
    case "retire_rules":
      return applyAccepted(state, { type: "retire_rules", epoch: step.epoch, primary: winner, rule: step.rule.number });
    case "propose":
      return applyAccepted(state, step.command);
    default:
      return state;
  }
}

/** Copies the saved upstream into the server's rendered configuration. */
function told(view: LocalView): LocalView {
  const { upstream } = view.saved;
  return { ...view, rendered: { ...view.rendered, upstream } };
}

/** The executed steps, and the resulting view and state. */
export interface PlanRun {
  readonly kinds: readonly string[];
  readonly view: LocalView;
  readonly state: ClusterState;
}

/** Executes planned steps until the agent would wait. */
export function runPlan(state: ClusterState, view: LocalView): PlanRun {
  const kinds: string[] = [];
  for (let i = 0; i < 30; i += 1) {
    const step = nextStep(state, view);
    if (isWaiting(step)) {
      return { kinds, view, state };
    }
    kinds.push(step.kind);
    state = committed(state, view, step);
    view = told(effectOf(view, step));
  }
  throw new Error(`It goes on for ever: ${kinds.join(", ")}`);
}
