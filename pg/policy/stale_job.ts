import type { ClusterState } from "../cluster/mod.ts";
import type { Job } from "./view.ts";

/** How long a clone or rewind from an earlier epoch may make no progress. */
const STALE_JOB_PATIENCE_MS = 10_000;

/**
 * Whether a clone or rewind should be aborted: a newer epoch is active, and the source, which may be frozen or have a
 * hung disk, has sent nothing for a while. A job that makes progress continues, because it may be nearly done.
 */
export function isJobStale(
  { phase }: ClusterState,
  { kind, epoch }: Job,
  stillMs: number,
): boolean {
  const isCopy = kind === "clone" || kind === "rewind";
  const hasPrimary = phase.kind === "granted" || phase.kind === "open";
  return isCopy && hasPrimary && epoch < phase.epoch &&
    stillMs >= STALE_JOB_PATIENCE_MS;
}
