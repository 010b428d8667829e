/**
 * Reconciles the membership. New nodes join on their own, so `ctl config apply` only waits for them. It removes the
 * members that the manifest does not list.
 *
 * @module
 */
import { messageOf, pause, systemClock } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { commandFailure } from "../../framework/failure.ts";
import { ApiFailure } from "../api_failure.ts";
import { followOperation } from "../follow.ts";
import { isMemberServing } from "../members.ts";
import type { CtlSession } from "../session.ts";
import type { Manifest } from "./manifest.ts";
import type { PlannedChange } from "./planned_change.ts";

const SWITCHOVER = { tries: 4, retryMs: 3000 };

/** Waits until the cluster is writable, and the named members are in service. */
export async function waitUntilServing(session: CtlSession, names: readonly string[]): Promise<void> {
  if (await reasonToWait(session, names) === null) return;
  await followOperation(session, {
    name: "Node startup",
    hint: "Check the nodes with pgraft ctl status, then run this command again",
    poll: async () => {
      const reason = await reasonToWait(session, names);
      return reason === null ? { state: "done", result: null } : { state: "running", text: reason };
    },
  });
}

/** Describes what is not ready yet; null if everything is. */
async function reasonToWait(session: CtlSession, names: readonly string[]): Promise<string | null> {
  let cluster: ClusterJson;
  try {
    cluster = await session.client.cluster();
  } catch (error) {
    // The nodes may still be starting. Waiting does not help with a client error, such as a wrong token.
    const isRefused = error instanceof ApiFailure && error.problem.status < 500;
    if (isRefused || session.signal.aborted) throw error;
    return `Waiting for a node to respond. ${messageOf(error)}`;
  }

  const { service, members } = cluster;
  if (!service?.writable) return `Waiting for a primary: ${service?.text ?? "the database is not initialized yet"}`;
  // A witness only votes, so it has no PostgreSQL to wait for.
  const serving = members.filter((member) => member.kind === "witness" || isMemberServing(member));
  const pending = names.filter((name) => !serving.some((member) => member.name === name));
  return pending.length > 0 ? `Waiting for ${pending.join(", ")}` : null;
}

/** Plans to remove the unlisted members, after a switchover if the primary is one of them. */
export async function planRemovals(session: CtlSession, manifest: Manifest): Promise<PlannedChange[]> {
  const { client } = session;
  const names = manifest.nodes;
  if (!names) return [];
  const { members } = await client.cluster();
  const successor = members.find(({ name, kind }) => names.includes(name) && kind === "database");
  const leaving = members.filter(({ name }) => !names.includes(name));
  if (leaving.length > 0 && !successor) {
    throw commandFailure("Cannot remove all database nodes; fix the nodes list in the file");
  }

  const changes: PlannedChange[] = [];
  if (successor && leaving.some(({ role }) => role === "primary")) {
    changes.push({
      lines: [`Switchover to ${successor.name}`],
      run: () => movePrimary(session, successor.id, names),
    });
  }
  for (const { id, name } of leaving.toReversed()) {
    changes.push({
      lines: [`- node ${name}`],
      run: () => client.call("DELETE /v1/nodes/:id", { id, force: false }),
    });
  }
  return changes;
}

/**
 * Moves the primary to one of the `staying` members, preferably `target`. If the target is not ready in time, the
 * cluster promotes another member that has all WAL, possibly the old primary (R32 in docs/internals/rules.md).
 */
async function movePrimary(session: CtlSession, target: number, staying: readonly string[]): Promise<void> {
  const { client } = session;
  for (let tries = 1;; tries++) {
    try {
      await client.call("POST /v1/switchover", { body: { target } });
      return;
    } catch (error) {
      const { members, primary } = await client.cluster();
      // The request has failed, but any primary that is not about to be removed will do.
      const primaryStays = members.some(({ id, name }) => id === primary?.id && staying.includes(name));
      if (primaryStays) return;

      const mayRetry = error instanceof ApiFailure && tries < SWITCHOVER.tries;
      if (!mayRetry) throw error;
      await pause(systemClock(), SWITCHOVER.retryMs, session.signal);
    }
  }
}
