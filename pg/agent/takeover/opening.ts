/**
 * The last step of a takeover: records in the Raft log that the barrier has passed, and admits clients. If the epoch
 * has ended meanwhile, the command is refused and the server stays closed (R20).
 *
 * @module
 */
import { type Epoch, recordOf } from "../../cluster/mod.ts";
import type { StepOf } from "../../policy/mod.ts";
import type { ServerParts } from "../steps/parts.ts";

/** If this node stopped serving more than this long before the recorded start of an outage, that start is wrong. */
const UNOBSERVED_DOWNTIME_MS = 10_000;

/**
 * Commits `opened`, and only then lets PostgreSQL accept clients. Throws if the command is refused.
 *
 * @param barrierPassedAtMs When the barrier passed, on the monotonic clock.
 */
export async function announceOpening(
  parts: ServerParts,
  { epoch, rule }: StepOf<"announce_opening">,
  barrierPassedAtMs: number,
): Promise<void> {
  const { ctx, files } = parts;
  const { ports, store, log, nowMs } = ctx;
  const { id } = ctx.options;
  const { incarnation } = ctx.saved;
  if (incarnation === null) throw new Error("This node has no valid data directory");
  const atMs = ports.wallMs();
  const barrierAgeMs = nowMs - barrierPassedAtMs;
  const result = await ports.propose({
    type: "opened",
    epoch,
    winner: { id, incarnation },
    rule,
    barrierAtMs: Math.round(atMs - barrierAgeMs),
    gapMs: downtimeBefore(parts, epoch, atMs),
    atMs,
  });
  if (result.kind === "refused") throw new Error(result.why);

  // pg_hba.conf is written only after the commit, because an unrelated reload would apply it and admit clients (R1).
  // While it changes, the loaded file is recorded as unknown, so that a failure does not leave it marked as closed.
  files.recordLoaded({ hba: null });
  await files.apply({ hba: "open" });
  files.recordLoaded({ hba: "open" });
  log("info", "accepting_connections", "Accepting client connections", { role: "primary", epoch: store.saved.epoch });
}

/** How long writes were down before an opening, for the history; null if that is unknown. */
function downtimeBefore({ ctx, reports }: ServerParts, epoch: Epoch, openedAtMs: number): number | null {
  const { state, nowMs } = ctx;
  const record = recordOf(state, epoch);
  if (!record || record.kind === "bootstrap") return null;

  const downtimeMs = Math.max(0, Math.round(openedAtMs - record.lostAtMs));
  // After a stop of all nodes, the leader counts only from its own start.
  const sinceServedMs = nowMs - reports.servedAtMs;
  const wasFullyObserved = sinceServedMs <= downtimeMs + UNOBSERVED_DOWNTIME_MS;
  return wasFullyObserved ? downtimeMs : null;
}
