import { compactConfigurations } from "./configuration.ts";
import { dropLogPrefix } from "./log.ts";
import type { Core } from "./state.ts";
import type { Index, SnapshotMeta } from "./types.ts";

/** Discards the durable entries up to `index`. */
export function compactLog(core: Core, index: Index): void {
  const { log } = core;
  const target = Math.min(index, log.stableIndex);
  if (target <= log.baseIndex) return;
  dropLogPrefix(log, target);
  core.outbox.snapshots.push({
    kind: "compact",
    index: log.baseIndex,
    term: log.baseTerm,
  });
}

/**
 * Records a local snapshot and compacts the log. Trailing entries stay for followers that lag a little. More stay, up
 * to a limit, while a member receives a snapshot: otherwise it would need another one right after installing it.
 */
export function onSnapshotTaken(core: Core, snapshot: SnapshotMeta): void {
  if (core.snapshot && core.snapshot.index >= snapshot.index) return;
  core.snapshot = snapshot;
  compactConfigurations(core.configurations, snapshot.index);
  const { trailingEntries, maxTrailingEntries } = core.options;
  let keepFrom = snapshot.index - trailingEntries;
  for (const { state } of core.leader?.progress.values() ?? []) {
    if (state.kind !== "snapshot") continue;
    keepFrom = Math.min(keepFrom, state.snapshot.index);
  }
  compactLog(core, Math.max(keepFrom, snapshot.index - maxTrailingEntries));
}
