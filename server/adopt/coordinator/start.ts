/**
 * The last phase of every adoption: starting pgraft on the data directories of the stopped source. `end` is the
 * shutdown checkpoint with which the WAL of each of them ends.
 *
 * @module
 */
import { formatLsn, present } from "../../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../../pg/instance/mod.ts";
import { rethrowWithAdvice } from "./advice.ts";
import type { AdoptionOutcome, Attempt } from "./attempt.ts";

/** Starts all nodes, waits until the primary accepts connections, and cleans up. */
export async function startCluster(attempt: Attempt, end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
  const { plan } = attempt;
  const { id, primary } = plan;
  // The cluster is bootstrapped only once all initial members run (R34 in docs/internals/rules.md), so they can start
  // in any order. The primary is the first member, so the first output is its own.
  const [primaryStart] = await attempt.runStepOnAll(attempt.members, "start", { id, end });
  await attempt.runStep(primary, "awaitPrimary", { id });
  await attempt.say("The primary is accepting writes");
  const [primaryCleanup] = await attempt.runStepOnAll(attempt.members, "cleanUp", { id });

  const { isService } = present(primaryStart, "the primary's start");
  const { tokens } = present(primaryCleanup, "the primary's cleanup");
  return { kind: "open", plan, tokens, isService };
}

/** Starts the cluster after the point of no return. An error tells the operator how to resume. */
export async function startCommitted(attempt: Attempt, end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
  await attempt.say("Starting pgraft on all nodes; this final step cannot be rolled back");
  return await startCluster(attempt, end).catch(rethrowWithAdvice(howToFinish(attempt, end)));
}

/** Completes a committed attempt whose nodes may not have taken over their data directories yet. */
export async function rollForward(attempt: Attempt, end: ShutdownCheckpoint): Promise<AdoptionOutcome> {
  await attempt.runStepOnAll(attempt.members, "takeOverData", { id: attempt.plan.id, end }).catch(
    rethrowWithAdvice(howToFinish(attempt, end)),
  );
  return await startCommitted(attempt, end);
}

function howToFinish(attempt: Attempt, { checkpointLsn }: ShutdownCheckpoint): string {
  return attempt.plan.source === "patroni"
    ? "Do not start Patroni. Fix the error, then run pgraft adopt --finish"
    : `Do not start the source server. Fix the error, then run pgraft adopt --finish --at ${formatLsn(checkpointLsn)}`;
}
