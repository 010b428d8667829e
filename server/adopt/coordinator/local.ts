/**
 * Adopts a single server on this machine in place, with one restart. There is no point of no return: as long as the
 * node is the only member, its data directory has every commit, and can be handed back.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { AdoptionDraft } from "../plan.ts";
import { rethrowWithAdvice, withAdvice } from "./advice.ts";
import type { AdoptionOutcome, Attempt } from "./attempt.ts";
import { startCluster } from "./start.ts";

/** Restarts the server under pgraft. Any failure rolls back. */
export async function adoptLocal(
  attempt: Attempt,
  draft: AdoptionDraft,
  password: string | null,
): Promise<AdoptionOutcome> {
  attempt.warmUp(attempt.members, "takeOverData", "start");
  await attempt.prepare(draft, password);
  try {
    return await restartUnderPgraft(attempt);
  } catch (error) {
    // Report the original error, followed by the outcome of the rollback, even if that failed too.
    const rollbackResult = await undoLocal(attempt).catch(messageOf);
    throw withAdvice(error, rollbackResult);
  }
}

/** Resumes an interrupted attempt by repeating its steps, which are idempotent. */
export async function finishLocal(attempt: Attempt): Promise<AdoptionOutcome> {
  // Throws if a rollback has begun. The checkpoint is not needed, because the step `stopServer` returns it again.
  await attempt.readCommittedCheckpoint();
  return await restartUnderPgraft(attempt).catch(
    rethrowWithAdvice(
      "PostgreSQL may be down. Fix the error and run pgraft adopt --finish again, or roll back with --undo",
    ),
  );
}

/** Hands the data directory back to the former service, unless another member has joined. */
export async function undoLocal(attempt: Attempt): Promise<string> {
  const { id, primary } = attempt.plan;
  // Check before anything is stopped, so that a refusal causes no downtime. `releaseServer` checks again.
  await attempt.runStep(primary, "requireAlone", { id });
  await attempt.rollBack(async () => {
    await attempt.runStep(primary, "releaseServer", { id });
    await attempt.runStep(primary, "restoreServer", { id });
  });
  return "Rollback completed: PostgreSQL is running as before, without pgraft";
}

async function restartUnderPgraft(attempt: Attempt): Promise<AdoptionOutcome> {
  const { id, primary } = attempt.plan;
  await attempt.beginPhase("Stopping PostgreSQL and disabling its service; downtime starts now");
  const end = await attempt.runStep(primary, "stopServer", { id });
  await attempt.runStep(primary, "takeOverData", { id, end });
  await attempt.beginPhase("Starting pgraft");
  return await startCluster(attempt, end);
}
