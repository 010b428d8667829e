/**
 * The last line of defense before the agent promotes, opens, rewinds or deletes. The executor checks every step here.
 *
 * @module
 */
import { invariant } from "../../../base/mod.ts";
import { activeEpoch, type ClusterState, grantOf, holdsLostWal } from "../../cluster/mod.ts";
import { assessDiscard, knownPosition, localEpoch } from "./local_data.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/**
 * Asserts the preconditions of a step that cannot be undone. The plan establishes them through the order of its
 * checks. They are stated again here, so that a bug in that order fails the step instead of losing data.
 */
export function assertStepIsSafe(state: ClusterState, view: LocalView, step: AgentStep): void {
  const { saved, server, rendered } = view;
  const epoch = activeEpoch(state);
  const granted = localEpoch(state, view);
  const isInEpoch = saved.epoch === epoch && saved.pledge <= epoch;
  const isStreaming = server.kind === "standby" && server.streaming;
  const hasOtherPrimary = granted === null && grantOf(state, epoch)?.promoted === true;
  switch (step.kind) {
    case "promote": {
      // A grant permits one promotion, to one timeline.
      const hasUnusedGrant = granted?.grant.timeline === step.timeline && !granted.grant.promoted;
      invariant(isInEpoch && hasUnusedGrant, "promoting without a grant");
      invariant(saved.upstream === null, "promoting with an upstream");
      invariant(rendered.hba === "closed", "promoting while accepting connections");
      return;
    }
    case "announce_opening":
      // This step admits clients too. The reducer checks its epoch, but cannot check the barrier.
      invariant(
        server.kind === "primary" && view.takeover.barrier === step.rule,
        "announcing an opening before its barrier",
      );
      return;
    case "open":
      invariant(isInEpoch, "opening outside the active epoch");
      // Clients must not read rows that a failover could lose. On a primary, phase `open` shows that the barrier has
      // passed. On a standby, streaming shows that its WAL has not diverged.
      invariant(
        server.kind === "primary" ? granted?.phase.kind === "open" : isStreaming,
        "opening before the barrier or the stream",
      );
      return;
    case "rewind": {
      const position = knownPosition(state, view);
      invariant(hasOtherPrimary && saved.upstream === null, "rewinding with an upstream, or without another primary");
      // This node may be the last one that has those acknowledged commits.
      invariant(!position || !holdsLostWal(state, position, epoch), "rewinding WAL that its primary has lost");
      return;
    }
    case "clone":
      invariant(hasOtherPrimary, "replacing data without another primary");
      // An ordinary clone keeps the old data until `drop_old_data`.
      if (!step.discards) return;
      invariant(
        state.phase.kind === "open" && assessDiscard(state, view, epoch) === "safe",
        "deleting WAL that no open primary holds",
      );
      return;
    case "drop_old_data":
      invariant(isStreaming && !view.job, "deleting replaced data before its clone streams");
      return;
    default:
      // The other steps have no preconditions that are checked here.
      return;
  }
}
