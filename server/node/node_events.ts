import { every, systemClock } from "../../base/mod.ts";
import type { ObservedPostgres } from "../observe/mod.ts";
import { createEventRecorder, type EventRecorder } from "./event_recorder.ts";
import type { Node } from "./node.ts";

/** The poll interval for changes without a notification, such as an agent that went silent. */
const POLL_INTERVAL_MS = 500;

/** Creates the recorder that writes state changes to the node's journal. The caller polls it. */
export function createNodeEventRecorder(node: Node): EventRecorder {
  const { raft, machine } = node;
  const recorder = createEventRecorder(node.journal, {
    stage: () => node.stage,
    waitingFor: () => node.waitingFor,
    isDiskFull: () => node.diskFull,
    leadership: () => node.raftRuns ? raft.leadership() : null,
    members: () => raft.status().members,
    cluster: () => machine.cluster(),
    settings: () => machine.settings(),
    postgres(id): ObservedPostgres | null {
      const watch = node.ha?.reports;
      const report = watch?.report(id);
      if (!watch || !report) return null;
      if (!watch.isLost(id)) return report;
      const trouble = "Its agent does not answer";
      return { role: "none", state: "stopped", trouble };
    },
  });
  const catchUp = createCatchUpCheck(node, recorder);
  return {
    ...recorder,
    observe(): void {
      recorder.observe();
      catchUp();
    },
  };
}

/** A linearizable read proves that all entries committed before it are applied. */
function createCatchUpCheck(
  node: Node,
  recorder: EventRecorder,
): () => void {
  let state: "behind" | "asking" | "caught up" = "behind";
  return () => {
    const { raft, raftRuns } = node;
    if (state !== "behind" || !raftRuns) return;
    if (raft.leadership().leaderId === 0) return;
    state = "asking";
    raft.read(() => recorder.caughtUp()).then(
      () => {
        state = "caught up";
      },
      () => {
        state = "behind";
      },
    );
  };
}

/** Polls for state changes until the node stops. */
export function startEventPolling(node: Node, recorder: EventRecorder): void {
  const look = (): void => {
    recorder.observe();
    recorder.observePostgres();
  };
  look();
  const timer = every(systemClock(), POLL_INTERVAL_MS, look);
  const { signal } = node.stopping;
  signal.addEventListener("abort", timer.cancel, { once: true });
}
