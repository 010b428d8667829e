import { pollUntil } from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { writeStandbySignal } from "./render.ts";

/** T24: pg_promote's own wait looks ten times a second, which is too slow. */
const PROMOTE_POLL_MS = 2;

/** T37: a paused replay never ends, and with it the promotion. */
const REQUEST = `
select case when pg_catalog.pg_is_wal_replay_paused() then pg_catalog.pg_wal_replay_resume() end, pg_catalog.pg_promote(false)
  from (select 1 where pg_catalog.pg_is_in_recovery() offset 0) as standby`;

/** R19: promotes, and resolves when the server takes writes and `meanwhile` is done. */
export async function promoteInstance(
  context: InstanceContext,
  { timeoutMs, meanwhile }: {
    readonly timeoutMs: number;
    readonly meanwhile?: () => Promise<void>;
  },
): Promise<void> {
  await context.connections.run("work", REQUEST, [], timeoutMs);
  await Promise.all([untilPromoted(context, timeoutMs), meanwhile?.()]);
}

/** Resolves when the server takes writes; R25 holds again from then on. */
export async function untilPromoted(
  context: InstanceContext,
  timeoutMs: number,
): Promise<void> {
  const isPrimary = await pollUntil(async () => {
    const rows = await context.connections.run<{ standby: boolean }>(
      "work",
      "select pg_catalog.pg_is_in_recovery() as standby",
      [],
      timeoutMs,
    );
    return rows[0]?.standby === false ? true : null;
  }, { clock: context.clock, timeoutMs, everyMs: PROMOTE_POLL_MS });
  if (isPrimary === null) {
    throw new InstanceError(
      "timeout",
      `PostgreSQL in "${context.dataDir}" was not promoted within ${timeoutMs} ms: see "${context.serverLog}"`,
    );
  }
  await writeStandbySignal(context.dataDir);
}
