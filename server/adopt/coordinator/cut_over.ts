/**
 * The cut-over from a remote source to its replicas. The operator shuts the source down, and every member verifies that
 * its WAL ends with that shutdown checkpoint.
 *
 * pgraft cannot fence the source. So it either watches the shutdown itself, or the operator vouches for it
 * (`isShutdownConfirmed`) by reading the checkpoint's LSN from the stopped server.
 *
 * @module
 */
import { formatLsn, type Lsn } from "../../../base/mod.ts";
import type { ShutdownCheckpoint } from "../../../pg/instance/mod.ts";
import type { AdoptionRecord } from "../messages.ts";
import { type AdoptionDraft, draftAdoption } from "../plan.ts";
import type { AdoptionRequest } from "../request.ts";
import { fromAllMembers } from "../transport.ts";
import { rethrowWithAdvice, withAdvice } from "./advice.ts";
import type { AdoptionOutcome, Attempt } from "./attempt.ts";
import { followSource, hasCaughtUp, readReplicaStatus, requirePendingCutOver } from "./remote.ts";
import { rollForward, startCommitted } from "./start.ts";

const SOURCE_MAY_RESTART = "The new cluster has not started, so you can safely restart the source server";
const HOW_TO_READ_LSN =
  'To find the LSN, run pg_controldata on the source server, verify that the state is "shut down", and use "Latest ' +
  'checkpoint location"';

/** Repeats the preflight checks before a cut-over, because the source may have changed since it was copied. */
export function redraft(
  attempt: Attempt,
  { source }: AdoptionRecord,
  request: AdoptionRequest,
): Promise<AdoptionDraft> {
  const { id, primary, standbys, overrides, accepted } = attempt.plan;
  if (source.kind !== "remote" || attempt.localName !== primary.name) {
    throw new Error("Run the cutover on the host where you ran pgraft adopt --from");
  }
  return draftAdoption(attempt.transport.runStep, {
    ...request,
    from: { connection: source.connection, standbys: standbys.map(({ host }) => host) },
    overrides,
    accepted: [...accepted, ...request.accepted],
    address: () => Promise.resolve(primary.host),
    attempt: id,
  });
}

/** Prompts the operator to shut the remote source down, waits for that, and starts the cluster. */
export async function cutOver(attempt: Attempt, { plan, nodes }: AdoptionDraft): Promise<AdoptionOutcome> {
  const { id, systemId, timeline } = attempt.plan;
  if (plan.systemId !== systemId || plan.timeline !== timeline) {
    throw new Error(
      "The source server has failed over or was restored since it was cloned. Run pgraft adopt --undo and start again",
    );
  }
  await requirePendingCutOver(attempt);

  attempt.warmUp(attempt.members, "stopReplica", "takeOverData", "start");
  // Do as much as possible while the source still serves clients. A checkpoint now shortens the shutdown.
  await fromAllMembers(nodes.map(({ member, config }) => attempt.runStep(member, "replaceConfig", { id, config })));
  await attempt.runStepOnAll(attempt.members, "checkpoint", { id });

  const { replicas, lines } = await readReplicaStatus(attempt);
  if (!replicas.every(hasCaughtUp)) {
    throw new Error(
      [
        ...lines,
        "Some nodes have not caught up. Keep the source server running, and run pgraft adopt --finish to wait for them",
      ]
        .join("\n"),
    );
  }

  attempt.warmUp([attempt.plan.primary], "requireSourceDown", "decide");
  const end = await awaitShutdown(attempt);
  return await completeCutOver(attempt, end, { isShutdownConfirmed: false });
}

/** Waits for the source's shutdown checkpoint. Unlike other steps, this one is abandoned at once on an interrupt. */
async function awaitShutdown(attempt: Attempt): Promise<ShutdownCheckpoint> {
  const { id, primary } = attempt.plan;
  // Prompt only once the member is watching, or it could miss the shutdown. The callback cannot await the output, so
  // the `finally` block does.
  const prompts: Promise<void>[] = [];
  const shutdown = attempt.runStep(primary, "awaitShutdown", { id }, () => {
    prompts.push(
      attempt.say(
        "Now disable the source server's service and shut the server down cleanly. Never start it again: " +
          "pgraft cannot fence it",
      ),
    );
  });
  const interrupted = Promise.withResolvers<never>();
  const interrupt = (): void => interrupted.reject(attempt.signal.reason);
  attempt.signal.addEventListener("abort", interrupt);
  try {
    if (attempt.signal.aborted) interrupt();
    return await Promise.race([shutdown, interrupted.promise]);
  } catch (error) {
    throw withAdvice(
      error,
      `${SOURCE_MAY_RESTART}. Alternatively, if it was shut down cleanly, repeat the cutover with --at LSN. ` +
        `${HOW_TO_READ_LSN}`,
    );
  } finally {
    attempt.signal.removeEventListener("abort", interrupt);
    await Promise.all(prompts);
  }
}

/** Starts the cluster after a shutdown that no command observed. The operator supplies the checkpoint's LSN. */
export async function cutOverAt(attempt: Attempt, checkpointLsn: Lsn): Promise<AdoptionOutcome> {
  const { systemId, timeline, source } = attempt.plan;
  if (source !== "remote") throw new Error("--cut-over requires an adoption that was started with --from");
  // An earlier command has already decided, so its decision is resumed and not made again.
  if (await attempt.readDecision() !== null) return await finishRemote(attempt, checkpointLsn);
  return await completeCutOver(attempt, { systemId, timeline, checkpointLsn }, { isShutdownConfirmed: true });
}

/**
 * Stops every standby at the source's last record, verifies that the source is still down, and starts pgraft. Each
 * phase leaves fewer ways back, which the advice in its errors reflects:
 *
 * 1. After `stopReplica`, the replicas can still resume streaming.
 * 2. After `takeOverData` they cannot, but the source may still be restarted.
 * 3. After the commit, the source must never run again.
 */
async function completeCutOver(
  attempt: Attempt,
  end: ShutdownCheckpoint,
  { isShutdownConfirmed }: { readonly isShutdownConfirmed: boolean },
): Promise<AdoptionOutcome> {
  const { id, primary } = attempt.plan;
  await attempt.say(
    `The source server shut down at LSN ${formatLsn(end.checkpointLsn)}. ` +
      "Verifying that all nodes have received the shutdown checkpoint",
  );
  await attempt.runStepOnAll(attempt.members, "stopReplica", { id, end, isShutdownConfirmed }).catch(
    rethrowWithAdvice(`${SOURCE_MAY_RESTART}. Then run pgraft adopt --finish to resume replication`),
  );
  try {
    await attempt.runStepOnAll(attempt.members, "takeOverData", { id, end });
    // Check as late as possible: a source that has restarted may accept commits that the new cluster would lack.
    await attempt.runStep(primary, "requireSourceDown", { id, end, isShutdownConfirmed });
  } catch (error) {
    throw withAdvice(
      error,
      `${SOURCE_MAY_RESTART}. Then run pgraft adopt --undo, because replication cannot be resumed`,
    );
  }
  await attempt.commit(end);
  return await startCommitted(attempt, end);
}

/** Resumes an interrupted attempt: its cut-over if that was committed, and otherwise only the replication. */
export async function finishRemote(attempt: Attempt, sourceLsn: Lsn | null): Promise<AdoptionOutcome> {
  const { id, primary } = attempt.plan;
  const end = await attempt.readCommittedCheckpoint();
  if (end === null) return await followSource(attempt);

  // The source may have been restarted, and have accepted commits, since the command was interrupted.
  if (sourceLsn !== end.checkpointLsn) {
    throw new Error(
      `Specify --at LSN to confirm that the source server has not run since the cutover. ${HOW_TO_READ_LSN}`,
    );
  }
  await attempt.runStep(primary, "requireSourceDown", { id, end, isShutdownConfirmed: true });
  return await rollForward(attempt, end);
}
