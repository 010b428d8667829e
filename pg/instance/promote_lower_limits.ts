import { join } from "node:path";
import { statOf } from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";
import { writeDurably } from "./files.ts";
import type { Place } from "./instance_context.ts";
import { statusOf } from "./postmaster.ts";
import { sendSignal } from "./processes.ts";
import { untilPromoted } from "./promote.ts";
import { writeParameters } from "./render.ts";
import { wantedLeast } from "./settings.ts";
import { begin, untilAnswered } from "./start.ts";
import { stop } from "./stop.ts";
import { layFillers } from "./timelines.ts";
import { waitFor } from "./wait.ts";

/** The connection error of a standby with `hot_standby` off. */
const UNSEEN = "the database system is not accepting connections";

/**
 * Whether the server is a standby with `hot_standby` off, as in {@linkcode promoteLowered}. If that promotion was
 * interrupted, the server must be stopped.
 *
 * @param error The connection error.
 */
export function isUnseenStandby(error: unknown): boolean {
  return error instanceof InstanceError && error.message.includes(UNSEEN);
}

/**
 * Promotes with limits below those in pg_control (T30). PostgreSQL checks them only for hot standby, so this start
 * turns that off. The new WAL carries the lower values, which standbys may then use too. The files keep the old
 * values until the end, so a start after a crash still works.
 */
export async function promoteLowered(
  place: Place,
  { timeline, timeoutMs }: {
    readonly timeline: number;
    readonly timeoutMs: number;
  },
): Promise<void> {
  await stop(place, "fast");
  const parameters = place.parameters.current;
  const given = { parameters, least: new Map<string, number>() };
  const wanted = [...wantedLeast(parameters)].map((
    [name, value],
  ): [string, string] => [name, String(value)]);
  const above = new Map([...wanted, ["hot_standby", "off"] as const]);
  const started = await begin(place, { given, above });
  await untilRecovering(place, started.pid, timeoutMs);
  // Create the fillers after the start, which cannot get past them (R17).
  await layFillers(place, timeline);
  await writeDurably(
    join(place.dataDir, "promote"),
    "",
  );
  sendSignal(started.pid, "SIGUSR1");
  await untilAnswered(place, started, timeoutMs);
  await untilPromoted(place, timeoutMs);
  await writeParameters(place, place.dataDir);
}

/** The postmaster accepts a promotion only once recovery has begun. The next wait detects an early exit. */
async function untilRecovering(
  place: Place,
  pid: number,
  timeoutMs: number,
): Promise<void> {
  await waitFor(place.clock, { timeoutMs }, async () => {
    if (statOf(pid) === null) return true;
    return await statusOf(place, pid) === "standby" || null;
  });
}
