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
  const { server, elapsed: { stuckMs, noProgressMs }, health: { brokenLoginsMs } } = view;
  if (server.kind !== "standby") return null;
  // It has paused its replay. A start raises these settings to the values in pg_control (T30).
  if (server.pausedFor?.length) {
    return { kind: "stop", mode: "fast", why: `The primary has higher values of ${server.pausedFor.join(", ")}` };
  }

  const epoch = newestEpoch(state);
  if (view.starts.restartedEpoch === epoch) return null;
  // Such a server could not serve as a primary, so during a change of primary it does not wait (R9).
  if (brokenLoginsMs !== null && (state.phase.kind !== "open" || brokenLoginsMs >= view.deadlines.failoverMs)) {
    return { kind: "stop_stuck", epoch, why: "New connections fail with a system error" };
  }

  // One that replays WAL from the archive is on an earlier timeline for a good reason.
  if (!server.replayDone || Math.min(stuckMs, noProgressMs) < view.deadlines.stuckMs) return null;
  return { kind: "stop_stuck", epoch, why: `It does not follow timeline ${grantOf(state, epoch)?.timeline}` };
}

/**
 * Whether a standby would never stream. One that has fetched the history of a failed takeover aims at that timeline,
 * and refuses all that do not descend from it. One that has received invalid WAL reads it again and again, instead of
 * asking for it. A start forgets both.
 */
export function isStuck(state: ClusterState, { saved, server, peers }: LocalView): boolean {
  const grant = grantOf(state, newestEpoch(state));
  if (!grant?.promoted || saved.upstream?.epoch !== grant.epoch) return false;
  if (server.kind !== "standby" || server.streaming) return false;
  if (server.ignoresHistory) return true;
  const isPrimaryUp = !server.refused && peers.source !== "unheard";
  return server.hasInvalidWal === true && isPrimaryUp;
}
