import type { UnloggedReport } from "../policy/mod.ts";
import type { WithDurable } from "./durable_state_store.ts";

/** With more, the report lists none, and routers must assume the worst. */
const MAX_FILES = 1000;

/** What the unlogged relations held when this primary shut down. Routers need it to tell what a session has lost. */
export interface WithUnlogged extends WithDurable {
  readonly unlogged: {
    listing: Promise<void> | null;
    report: UnloggedReport | null;
  };
}

/** Creates `agent.unlogged`. */
export function createUnloggedPart(): WithUnlogged["unlogged"] {
  return { listing: null, report: null };
}

/** Reads the files in the background. A start in recovery waits for `listing`, because it empties them. */
export function beginListingUnlogged(agent: WithUnlogged): void {
  const { unlogged, options: { instance }, durable: { saved } } = agent;
  unlogged.listing = instance.listFilledUnlogged().catch(() => null).then(
    (files) => {
      const filled = files && files.length <= MAX_FILES ? files : null;
      unlogged.report = { epoch: saved.epoch, filled };
      agent.waker.wake();
    },
  );
}
