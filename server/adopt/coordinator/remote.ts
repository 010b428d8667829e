/**
 * The first half of adopting a server on another machine: the members replicate it as plain standbys, while it keeps
 * serving clients. `cut_over.ts` is the second half.
 *
 * @module
 */
import { formatRoundedBytes, pause, systemClock } from "../../../base/mod.ts";
import type { StepOutput } from "../messages.ts";
import type { AdoptionDraft } from "../plan.ts";
import { withAdvice } from "./advice.ts";
import type { AdoptionOutcome, Attempt } from "./attempt.ts";

const PROGRESS_EVERY_MS = 2000;
/** The most WAL that a standby may have left to replay at a cut-over. Replaying it adds to the downtime. */
const MAX_LAG_BYTES = 64 * 2 ** 20;

/** Writes the members' files and starts their replicas. Returns once all have caught up with the source. */
export async function adoptRemote(
  attempt: Attempt,
  draft: AdoptionDraft,
  password: string | null,
): Promise<AdoptionOutcome> {
  await attempt.prepare(draft, password);
  return await followSource(attempt);
}

/** Deletes the replicas and their slots, unless a cut-over has been committed. */
export async function undoRemote(attempt: Attempt): Promise<string> {
  const { id, primary } = attempt.plan;
  // The decision to roll back is final, so check the source first. If it is lost, the replicas hold the only data, and
  // a cut-over must remain possible.
  await attempt.runStep(primary, "requireSource", { id });
  await attempt.abort();
  await attempt.rollBack(() => attempt.runStepOnAll(attempt.members, "removeReplica", { id }));
  return "Rollback completed: the cloned data directories and their replication slots were removed";
}

/** Starts the standbys, and prints their progress until all have caught up. They outlive this command. */
export async function followSource(attempt: Attempt): Promise<AdoptionOutcome> {
  try {
    await attempt.runStepOnAll(attempt.members, "startReplica", { id: attempt.plan.id });
    let previousLines: readonly string[] = [];
    while (true) {
      attempt.signal.throwIfAborted();
      const { replicas, lines } = await readReplicaStatus(attempt);
      // Print only the members whose status has changed.
      for (const line of lines) {
        if (!previousLines.includes(line)) await attempt.say(line);
      }
      previousLines = lines;

      if (replicas.some(({ kind }) => kind === "stopped")) {
        throw new Error("Replication from the source server has stopped on a node");
      }
      if (replicas.every(hasCaughtUp)) return { kind: "streaming" };
      await pause(systemClock(), PROGRESS_EVERY_MS, attempt.signal);
    }
  } catch (error) {
    throw withAdvice(
      error,
      "The source server is unchanged except for the new replication slots. " +
        "Run pgraft adopt --finish to resume, or pgraft adopt --undo to roll back",
    );
  }
}

/** Returns how far each member has replicated the remote source, as values and as lines of text. */
export async function readReplicaStatus(
  attempt: Attempt,
): Promise<{ readonly lines: string[]; readonly replicas: StepOutput<"progress">[] }> {
  await requirePendingCutOver(attempt);
  const replicas = await attempt.runStepOnAll(attempt.members, "progress", { id: attempt.plan.id });
  const lines = replicas.map((progress, index) => `${attempt.members[index]?.name} ${formatProgress(progress)}`);
  return { replicas, lines };
}

/** Throws unless the attempt has a remote source, and is still undecided. */
export async function requirePendingCutOver(attempt: Attempt): Promise<void> {
  if (attempt.plan.source !== "remote" || await attempt.readDecision() !== null) {
    throw new Error("No cutover is pending on this host. Check pgraft ctl status");
  }
}

/** Whether a replica streams, and is close enough to the source for a cut-over. */
export function hasCaughtUp(progress: StepOutput<"progress">): boolean {
  return progress.kind === "streaming" && progress.lagBytes <= MAX_LAG_BYTES;
}

function formatProgress(progress: StepOutput<"progress">): string {
  switch (progress.kind) {
    case "copying":
      return `has copied ${formatRoundedBytes(progress.bytes)} of ${formatRoundedBytes(progress.totalBytes)}`;
    case "streaming":
      return `is streaming, ${formatRoundedBytes(progress.lagBytes)} behind the source server`;
    case "starting":
      return `is not streaming yet. Last log lines: ${progress.log}`;
    case "stopped":
      return `has stopped. Last log lines: ${progress.log}`;
  }
}
