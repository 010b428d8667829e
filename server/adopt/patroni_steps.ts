import * as v from "valibot";
import { waitOnMember } from "./machine.ts";
import type { TakeoverRecord } from "./messages.ts";
import {
  type LocalPatroni,
  openLocalPatroni,
  PATRONI_OWN_CLUSTER,
} from "./patroni_member.ts";
import { readServerFacts } from "./survey.ts";
import { enablePatroni } from "./systemd.ts";

/** Several rounds of Patroni's loop. */
const PATRONI_WAIT_MS = 90_000;
const STATUS = v.object({ pause: v.optional(v.boolean(), false) });

async function isPaused(local: LocalPatroni): Promise<boolean> {
  return (await local.get(STATUS, "/patroni")).pause;
}

async function leaderOf(local: LocalPatroni): Promise<string | null> {
  const { members } = await local.get(PATRONI_OWN_CLUSTER, "/cluster");
  return members.find(({ role }) => role === "leader")?.name ?? null;
}

/** Pauses the cluster: Patroni then neither fails over nor stops PostgreSQL when it exits. */
export async function pausePatroni({ patroni }: TakeoverRecord): Promise<void> {
  const local = await openLocalPatroni(patroni);
  await local.send("PATCH", "/config", { pause: true });
}

/** Waits until this member obeys the pause, and checks that the plan still holds. */
export async function confirmPatroniPause(
  { patroni, plan, name }: TakeoverRecord,
): Promise<void> {
  const local = await openLocalPatroni(patroni);
  await waitOnMember(
    "Patroni to pause",
    () => isPaused(local),
    PATRONI_WAIT_MS,
  );
  // This shortens the shutdown.
  await local.query("checkpoint");
  const facts = await readServerFacts(local);
  const { members } = await local.get(PATRONI_OWN_CLUSTER, "/cluster");
  const hasRole = name === plan.primary.name
    ? facts.is_primary
    : facts.is_following;
  if (hasRole && members.length === plan.standbys.length + 1) return;
  throw new Error(
    "Its role or the list of members has changed: try again when the cluster has settled",
  );
}

/** Starts Patroni again, and has it start PostgreSQL in the role that it had. */
export async function restorePatroni(
  { patroni, plan, name }: TakeoverRecord,
): Promise<void> {
  await enablePatroni(patroni);
  const local = await openLocalPatroni(patroni);
  await waitOnMember("Patroni to start PostgreSQL", async () => {
    const { pause } = await local.get(PATRONI_OWN_CLUSTER, "/cluster");
    // Without a pause, Patroni does what is needed.
    if (!pause) return true;
    if (await local.query("select 1").then(() => true, () => false)) {
      return true;
    }
    // Never start a second primary beside one that an operator has promoted.
    if (
      name === plan.primary.name && (await leaderOf(local) ?? name) !== name
    ) return true;
    await local.send("POST", "/restart", {});
    return true;
  }, PATRONI_WAIT_MS);
}

/** Ends the pause, but only under a leader: a race for the lock could promote a standby that is behind. */
export async function resumePatroni(
  { patroni }: TakeoverRecord,
): Promise<void> {
  const local = await openLocalPatroni(patroni);
  if (!(await local.get(PATRONI_OWN_CLUSTER, "/cluster")).pause) return;
  await waitOnMember(
    "Patroni to have a leader",
    async () => await leaderOf(local) !== null,
    PATRONI_WAIT_MS,
  );
  await local.send("PATCH", "/config", { pause: null });
}
