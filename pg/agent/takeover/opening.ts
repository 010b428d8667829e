/**
 * The last step of a takeover: records in the Raft log that the barrier has passed, and admits clients. If the epoch
 * has ended meanwhile, the command is refused and the server stays closed (R20).
 *
 * @module
 */
import { type Epoch, recordOf } from "../../cluster/mod.ts";
import type { StepOf } from "../../policy/mod.ts";
import type { ServerParts } from "../steps/parts.ts";

/** If the winner last served this much earlier than the leader thinks, nobody has seen when writes stopped. */
const UNOBSERVED_DOWNTIME_MS = 10_000;

/** Commits `opened` after k standbys hold the barrier commit. PostgreSQL accepts clients only after that (R20). */
export async function announceOpening(
  parts: ServerParts,
  { epoch, rule }: StepOf<"announce_opening">,
  barrierPassedAtMs: number,
): Promise<void> {
  const { ctx, files } = parts;
  const { pg, ports, store, log, nowMs, options: { id }, saved: { incarnation } } = ctx;
  if (incarnation === null) throw new Error("This node has no valid data directory");
  const atMs = ports.wallMs();
  const proposed = ports.propose({
    type: "opened",
    epoch,
    winner: { id, incarnation },
    rule,
    barrierAtMs: Math.round(atMs - (nowMs - barrierPassedAtMs)),
    gapMs: downtimeBefore(parts, epoch, atMs),
    atMs,
  });

  // The open pg_hba.conf is written while the proposal is pending, but reloaded only after it is committed.
  files.recordLoaded({ hba: null });
  const [result] = await Promise.all([proposed, files.write({ hba: "open" })]);
  if (result.kind === "refused") throw new Error(result.why);

  await pg.requestReload();
  files.recordLoaded({ hba: "open" });
  log("info", "Accepting clients as primary", { epoch: store.saved.epoch });
}

/** How long writes were down before an opening, for the history; null if that is unknown. */
function downtimeBefore({ ctx, reports }: ServerParts, epoch: Epoch, openedAtMs: number): number | null {
  const { state, nowMs } = ctx;
  const record = recordOf(state, epoch);
  if (!record || record.kind === "bootstrap") return null;

  const downtimeMs = Math.max(0, Math.round(openedAtMs - record.lostAtMs));
  // After a stop of all nodes, the leader counts only from its own start.
  const sinceServedMs = nowMs - reports.servedAtMs;
  return sinceServedMs <= downtimeMs + UNOBSERVED_DOWNTIME_MS ? downtimeMs : null;
}
