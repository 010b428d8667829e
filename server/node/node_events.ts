import { every, systemClock } from "../../base/mod.ts";
import type { PicturePostgres } from "../observe/mod.ts";
import { createTeller, type Teller } from "./event_recorder.ts";
import type { Node } from "./node.ts";

/** The poll interval for changes without a notification, such as an agent that went silent. */
const LOOK_INTERVAL_MS = 500;

/** Creates the recorder that writes state changes to the node's journal. The caller polls it. */
export function tellerOf(node: Node): Teller {
  const { raft, machine } = node;
  const teller = createTeller(node.journal, {
    stage: () => node.stage,
    waitingFor: () => node.waitingFor,
    isDiskFull: () => node.diskFull,
    leadership: () => node.raftRuns ? raft.leadership() : null,
    members: () => raft.status().members,
    cluster: () => machine.cluster(),
    settings: () => machine.settings(),
    postgres(id): PicturePostgres | null {
      const watch = node.ha?.watch;
      const report = watch?.report(id);
      if (!watch || !report) return null;
      if (!watch.isLost(id)) return report;
      const trouble = "Its agent does not answer";
      return { role: "none", state: "stopped", trouble };
    },
  });
  const catchUp = catchingUp(node, teller);
  return {
    ...teller,
    look(): void {
      teller.look();
      catchUp();
    },
  };
}

/** A linearizable read proves that all entries committed before it are applied. */
function catchingUp(
  node: Node,
  teller: Teller,
): () => void {
  let state: "behind" | "asking" | "caught up" = "behind";
  return () => {
    const { raft, raftRuns } = node;
    if (state !== "behind" || !raftRuns) return;
    if (raft.leadership().leaderId === 0) return;
    state = "asking";
    raft.read(() => teller.caughtUp()).then(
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
export function lookRepeatedly(node: Node, teller: Teller): void {
  const look = (): void => {
    teller.look();
    teller.lookAtPostgres();
  };
  look();
  const timer = every(systemClock(), LOOK_INTERVAL_MS, look);
  const { signal } = node.stopping;
  signal.addEventListener("abort", timer.cancel, { once: true });
}
