/**
 * Assigns and withdraws the identity of the data directory. Sync rules name that identity, so that a replaced directory
 * is never credited with the commits that its predecessor confirmed (R3).
 *
 * @module
 */
import { randomIdentity } from "../../../base/mod.ts";
import type { DurableState } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** The durable state of a node without a data directory (R3). */
export const NO_INCARNATION = { incarnation: null, epoch: 0, upstream: null };

/** Gives new data its identity: first in the data directory, then in the durable state, together with `patch`. */
export async function assignIncarnation({ pg, store, options }: Context, patch: Partial<DurableState>): Promise<void> {
  const incarnation = randomIdentity(options.random);
  await pg.data.writeMark(String(incarnation));
  await store.update({ incarnation, upstream: null, ...patch });
}

/** Renames a data directory that does not belong to the cluster, which leaves the node without data (R34). */
export async function moveDataAside({ pg, log, ports, store }: Context, why: string): Promise<void> {
  const path = await pg.data.moveAside(`aside-${ports.wallMs()}`);
  log("warning", "data_directory_moved_aside", "Moved the data directory aside", { path, reason: why });
  await store.update({ ...NO_INCARNATION, rewound: 0, bootstrapAttempt: 0 });
}
