import type { ClusterState, HistoryRecord } from "../../pg/cluster/mod.ts";

/** A grant and a change of the mode are dated by different clocks. */
const CLOCK_MARGIN_MS = 10_000;

type ModeHistory = Pick<ClusterState, "configs">;

/** If that time is no longer known, the oldest version that is retained stands for it. */
function wasAsynchronousAt(
  { configs }: ModeHistory,
  atMs: number,
): boolean {
  const first = configs.findLastIndex((one) =>
    one.atMs <= atMs - CLOCK_MARGIN_MS
  );
  const around = configs.slice(Math.max(0, first)).filter((one, at) =>
    at === 0 || one.atMs <= atMs + CLOCK_MARGIN_MS
  );
  return around.some(({ cluster }) => cluster.synchronousMode === "off");
}

/** Why a change of primary may have lost acknowledged commits; null if it has lost none. */
export function possibleLossOf(
  state: ModeHistory,
  record: Pick<
    HistoryRecord,
    "from" | "to" | "gaveUp" | "grantedAtMs" | "sealed" | "startLsn"
  >,
): string | null {
  const { from, to, gaveUp, grantedAtMs, sealed, startLsn } = record;
  if (gaveUp.length > 0) return "it was forced";
  if (grantedAtMs === null || from === 0 || from === to) return null;
  const end = sealed.find(({ id }) => id === from)?.position?.lsn ?? Infinity;
  return end > startLsn && wasAsynchronousAt(state, grantedAtMs)
    ? "the synchronous mode was off"
    : null;
}
