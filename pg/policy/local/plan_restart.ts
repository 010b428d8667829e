/**
 * Detects a standby that runs, but will not make progress until PostgreSQL is restarted. A stuck standby is restarted
 * at most once per epoch, so that a cause which a restart does not fix leads to no restart loop.
 *
 * @module
 */
import { type ClusterState, grantOf, newestEpoch } from "../../cluster/mod.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** Stops a standby that cannot make progress without a restart. The next plan starts it again. */
export function planRestart(state: ClusterState, view: LocalView): AgentStep | null {
  const { server, elapsed, deadlines } = view;
  if (server.kind !== "standby") return null;
  // PostgreSQL pauses replay if a setting such as `max_connections` is below the primary's. The next start raises it to
  // the value in pg_control, so this restart is exempt from the limit per epoch (T30).
  if (server.pausedFor?.length) {
    return { kind: "stop", mode: "fast", why: `The primary has higher values of ${server.pausedFor.join(", ")}` };
  }

  const epoch = newestEpoch(state);
  if (view.starts.restartedEpoch === epoch) return null;

  // A restart can fix logins that fail with a system error, as after shared memory was deleted. During a change of
  // primary it happens at once, because this server may have to take over (R9).
  const { brokenLoginsMs } = view.health;
  const isPrimaryChanging = state.phase.kind !== "open";
  if (brokenLoginsMs !== null && (isPrimaryChanging || brokenLoginsMs >= deadlines.failoverMs)) {
    return { kind: "stop_stuck", epoch, why: "New connections fail with a system error" };
  }

  // A standby that still replays WAL, as from the archive, may simply not have reached the new timeline yet.
  if (!server.replayDone) return null;
  // `elapsed.stuckMs` is how long `isStuck` has been true.
  if (elapsed.stuckMs < deadlines.stuckMs || elapsed.noProgressMs < deadlines.stuckMs) return null;
  return { kind: "stop_stuck", epoch, why: `The standby is not following timeline ${grantOf(state, epoch)?.timeline}` };
}

/** Whether a standby that is configured for the current primary cannot stream until it is restarted. */
export function isStuck(state: ClusterState, { saved, server, peers }: LocalView): boolean {
  const grant = grantOf(state, newestEpoch(state));
  if (!grant?.promoted || saved.upstream?.epoch !== grant.epoch) return false;
  if (server.kind !== "standby" || server.streaming) return false;
  // After fetching the history file of a failed promotion, PostgreSQL targets that timeline, and refuses every timeline
  // that does not descend from it.
  if (server.ignoresHistory) return true;
  // PostgreSQL rereads invalid WAL instead of requesting it again. A restart helps only if the primary can resend it.
  const isPrimaryUp = !server.refused && peers.source !== "unheard";
  return server.hasInvalidWal === true && isPrimaryUp;
}
