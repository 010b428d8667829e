/**
 * Adopts a Patroni cluster in place. Patroni is paused and stopped before any PostgreSQL, so that it does not take the
 * shutdown for a failure. Until all members have stopped at the same checkpoint, any error rolls back.
 *
 * @module
 */
import { endOf, formatLsn, messageOf } from "../../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../../pg/instance/mod.ts";
import type { AdoptionDraft } from "../plan.ts";
import { fromAllMembers } from "../transport.ts";
import { withAdvice } from "./advice.ts";
import type { AdoptionOutcome, Attempt } from "./attempt.ts";
import { rollForward } from "./start.ts";

/** Stops Patroni, commits the attempt (the point of no return), and starts pgraft. */
export async function adoptPatroni(
  attempt: Attempt,
  draft: AdoptionDraft,
  password: string | null,
): Promise<AdoptionOutcome> {
  const { primary, standbys } = attempt.plan;
  attempt.warmUp(attempt.members, "takeOverData", "start");
  attempt.warmUp([primary], "stopPrimary", "decide");
  attempt.warmUp(standbys, "stopStandby");
  await attempt.prepare(draft, password);

  let end: ShutdownCheckpoint;
  try {
    end = await stopPatroni(attempt);
  } catch (error) {
    // Report the original error, followed by the outcome of the rollback, even if that failed too.
    const rollbackResult = await rollBackToPatroni(attempt).catch(messageOf);
    throw withAdvice(error, rollbackResult);
  }
  await attempt.commit(end);
  return await rollForward(attempt, end);
}

/** Resumes an interrupted attempt. One that was not committed can only be undone. */
export async function finishPatroni(attempt: Attempt): Promise<AdoptionOutcome> {
  const end = await attempt.readCommittedCheckpoint();
  if (end === null) {
    throw new Error(
      "Cannot resume an adoption that was interrupted before its final step. Run pgraft adopt --undo and start again",
    );
  }
  return await rollForward(attempt, end);
}

/** Hands the cluster back to Patroni, unless the attempt has been committed. */
export async function undoPatroni(attempt: Attempt): Promise<string> {
  await attempt.abort();
  return await rollBackToPatroni(attempt);
}

/** Stops Patroni and PostgreSQL on every member. This is reversible: it edits none of PostgreSQL's files. */
async function stopPatroni(attempt: Attempt): Promise<ShutdownCheckpoint> {
  const { id, primary, standbys } = attempt.plan;
  await attempt.beginPhase("Pausing Patroni, which disables automatic failover");
  await attempt.runStep(primary, "pausePatroni", { id });
  await attempt.runStepOnAll(attempt.members, "confirmPause", { id });

  await attempt.beginPhase("Stopping and disabling Patroni on all nodes");
  await attempt.runStepOnAll(standbys, "stopPatroni", { id });
  // The primary is last, because load balancers drop it once Patroni stops responding to health checks.
  await attempt.runStep(primary, "stopPatroni", { id });

  await attempt.beginPhase(`Shutting down PostgreSQL on ${primary.name}: clients cannot write`);
  const end = await attempt.runStep(primary, "stopPrimary", { id });
  await attempt.beginPhase(
    `Shutting down the standbys at the primary's shutdown checkpoint, LSN ${formatLsn(end.checkpointLsn)}`,
  );
  await attempt.runStepOnAll(standbys, "stopStandby", { id, end });
  // This is the last moment at which an interrupt can still roll back.
  attempt.signal.throwIfAborted();
  return end;
}

async function rollBackToPatroni(attempt: Attempt): Promise<string> {
  await attempt.rollBack(() => restorePatroni(attempt));
  return "Rollback completed: Patroni is managing the cluster as before";
}

/** Restarts and resumes Patroni. An unreachable standby is reported, but does not keep the others down. */
async function restorePatroni(attempt: Attempt): Promise<void> {
  const { id, primary, standbys } = attempt.plan;
  const restored = standbys.map((standby) => attempt.runStep(standby, "restorePatroni", { id }));
  const resume = async (): Promise<void> => {
    await attempt.runStep(primary, "restorePatroni", { id });
    // Wait for the standbys, but resume even if some have failed. `fromAllMembers` below reports their errors.
    await Promise.all(restored.map(endOf));
    await attempt.runStep(primary, "resumePatroni", { id });
    await attempt.say("Patroni has a leader and is not paused");
  };
  await fromAllMembers([resume(), ...restored]);
}
