import type { LocalView } from "../policy/mod.ts";
import type { AgentContext } from "./agent_context.ts";

/** The timeout of one query that observes PostgreSQL. */
export const OBSERVE_TIMEOUT_MS = 1000;

/** The latest observation of this node. */
export interface WithObserved extends AgentContext {
  readonly observed: {
    view: LocalView | null;
    /** When PostgreSQL was queried for `view`. */
    atMs: number;
    /** Whether the last step has left `view` valid, except for the agent's own changes. */
    isReusable: boolean;
    /** Resolves when the running observation is done. */
    queue: Promise<unknown>;
  };
}

/** Creates `agent.observed`. */
export function createObservedPart(): WithObserved["observed"] {
  return {
    view: null,
    atMs: -Infinity,
    isReusable: false,
    queue: Promise.resolve(),
  };
}

/** Runs an observation after all earlier ones. */
export function queueObservation(
  { observed }: WithObserved,
  observe: () => Promise<LocalView>,
): Promise<LocalView> {
  const result = observed.queue.then(observe);
  observed.queue = result.catch(() => {});
  return result;
}

/** Stores a view. Without `atMs` it keeps the age of the previous one. */
export function recordView(
  { observed }: WithObserved,
  view: LocalView,
  atMs = observed.atMs,
): void {
  observed.view = view;
  observed.atMs = atMs;
}

/** Sets whether the next step may be planned from the latest view. */
export function setViewReusable(
  { observed }: WithObserved,
  isReusable: boolean,
): void {
  observed.isReusable = isReusable;
}

/** Marks the latest view as outdated. */
export function expireView({ observed }: WithObserved): void {
  observed.isReusable = false;
  observed.atMs = -Infinity;
}

/** Whether PostgreSQL accepted sessions at the latest observation. */
export function isServerUp({ observed: { view } }: WithObserved): boolean {
  return view?.server.kind === "primary" || view?.server.kind === "standby";
}

/** Whether PostgreSQL answered the query of the latest observation (R37). */
export function isServerAnswering(
  { observed: { view } }: WithObserved,
): boolean {
  return view !== null && "unanswered" in view.server &&
    view.server.unanswered === null;
}
