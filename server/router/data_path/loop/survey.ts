/**
 * Reports which of the primary's sessions would survive a switchover, for `POST /v1/router/preflight`.
 * holding.ts inspects the sessions; this file turns the verdicts into counts.
 *
 * A verdict is either `movable` or the reason why a session cannot move. Concurrent surveys share one round of
 * inspections.
 *
 * @module
 */
import { MAX_SURVEY_MS } from "../questions.ts";
import { isPrimaryTarget } from "../route_table.ts";
import { MoveBlocker } from "../scripts/move_blocker.ts";
import type { InspectionRound } from "../state/loop_state.ts";
import type { Loop, Session } from "../state/session.ts";
import { sumCounts } from "../stats.ts";
import { isWorking, knownBlocker } from "./inspecting.ts";

/** Answers the round's surveys once every affected session has a verdict, or the time is up. */
export function advanceSurvey(loop: Loop, round: InspectionRound<Session>, affected: readonly Session[]): void {
  const hasTimeLeft = loop.nowMs - round.startMs < MAX_SURVEY_MS;
  if (hasTimeLeft && affected.some((session) => verdictOf(session, round) === null)) return;

  const onPrimary = affected.filter(({ isLoggingIn, target }) => !isLoggingIn && isPrimaryTarget(target));
  const counts = onPrimary.map((session) => {
    const verdict = verdictOf(session, round) ?? new MoveBlocker("unreadable", "the check timed out");
    if (verdict === "movable") return { reason: verdict, text: "", count: 1 };
    return { reason: verdict.reason, text: verdict.text, count: 1 };
  });
  for (const answer of round.surveys.splice(0)) answer(sumCounts(counts, ({ text }) => text));
}

/** Returns whether a session could move; null if that is not known yet. */
function verdictOf(session: Session, round: InspectionRound<Session>): MoveBlocker | "movable" | null {
  const verdict = round.verdicts.get(session);
  if (verdict) return verdict;
  if (!isWorking(session)) return knownBlocker(session);

  // A real switchover would wait for the transaction or the cursor until `hold_timeout`.
  const { nowMs, settings } = session.loop;
  const busyMs = nowMs - Math.max(round.startMs, session.busySinceMs);
  if (busyMs < settings.holdTimeoutMs) return null;
  return round.cursors.get(session) ?? new MoveBlocker("open_transaction");
}
