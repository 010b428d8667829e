/**
 * Derives events from two versions of the replicated cluster state: changes of the primary, of the configuration and of
 * the database nodes.
 *
 * The state is immutable, and shares its unchanged parts between versions. The comparisons with `===` rely on that.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import type { NameOf } from "../../../base/mod.ts";
import {
  type ClusterPhase,
  type ClusterState,
  type ConfigVersion,
  type DatabaseNode,
  type MemberTask,
  newestGrant,
  primaryId,
} from "../../../pg/cluster/mod.ts";
import { diffParameters, flattenConfigVersion } from "../../cluster_config/versions.ts";
import { describeEpochEnd } from "../../ha/history_messages.ts";
import type { EventDraft } from "../../platform/observe/event_journal.ts";
import { tagsToJson, taskToJson } from "../../status/node.ts";
import { API_PHASES } from "../../status/schemas.ts";

/** Why the nodes seal, for the kinds of attempt that an operator starts. */
const SEALING_PURPOSES: Readonly<Record<string, string>> = {
  planned: "for a switchover",
  upgrade: "for a major upgrade",
  restart: "for a restart",
  forced: "for a forced failover",
};

/** Builds an event from a sentence for people and fields for programs. */
export function event(kind: EventDraft["kind"], text: string, fields: EventDraft["fields"]): EventDraft {
  return { kind, text, fields };
}

/** Yields the events between two versions of the state, in the order in which subscribers receive them. */
export function* clusterEvents(nameOf: NameOf, before: ClusterState, after: ClusterState): Generator<EventDraft> {
  if (before === after) return;
  if (!isDeepStrictEqual(before.phase, after.phase)) yield phaseEvent(nameOf, after.phase);

  yield* primaryEvents(nameOf, before, after);
  yield* failoverEvents(nameOf, before, after);
  yield* modeEvents(before, after);
  for (const id of new Set([...before.members.keys(), ...after.members.keys()])) {
    yield* databaseNodeEvents(nameOf, id, before.members.get(id), after.members.get(id));
  }
  yield* configEvents(before.configs.at(-1), after.configs.at(-1));
}

function* primaryEvents(nameOf: NameOf, before: ClusterState, after: ClusterState): Generator<EventDraft> {
  const former = openPrimary(before);
  const { id, epoch } = openPrimary(after);
  if (former.id === id && former.epoch === epoch) return;

  if (id === 0) {
    yield event("primary", "No primary is accepting connections", { id, epoch, timeline: 0 });
  } else {
    const timeline = newestGrant(after)?.timeline ?? 0;
    yield event("primary", `${nameOf(id)} is the primary`, { id, epoch, timeline });
  }
}

/** Yields an event for each change of primary that has just completed. */
function* failoverEvents(nameOf: NameOf, before: ClusterState, after: ClusterState): Generator<EventDraft> {
  for (const { epoch, kind, reason, detail, from, to, lostAtMs, openedAtMs } of after.history) {
    const wasAlreadyComplete = before.history.some((record) => record.epoch === epoch && record.openedAtMs !== null);
    if (openedAtMs === null || wasAlreadyComplete) continue;

    const succession = from === 0 ? nameOf(to) : `${nameOf(to)} (previously ${nameOf(from)})`;
    yield event(
      "failover",
      `The ${kind === "forced" ? "forced failover" : kind} is complete: the primary is ${succession}`,
      {
        epoch,
        kind,
        reason,
        detail: describeEpochEnd(detail, nameOf),
        from,
        to,
        duration_ms: openedAtMs - lostAtMs,
      },
    );
  }
}

function* modeEvents(before: ClusterState, after: ClusterState): Generator<EventDraft> {
  const { paused, mode } = after;
  if (before.paused !== paused) {
    yield event("paused", paused ? "Automatic failover is paused" : "Automatic failover has resumed", { paused });
  }
  if (before.mode !== mode) yield event("mode", `The synchronous mode is ${mode}`, { mode });
}

function* configEvents(before?: ConfigVersion, after?: ConfigVersion): Generator<EventDraft> {
  if (!after || before?.version === after.version) return;

  const differences = diffParameters(before ? flattenConfigVersion(before) : {}, flattenConfigVersion(after));
  // Report only the names: a parameter's value may be secret.
  const changed = differences.map(({ name }) => name);
  const { version, author, comment } = after;
  yield event("config", `Configuration version ${version}: ${changed.join(", ") || "no change"}`, {
    version,
    author,
    comment,
    changed,
  });
}

function phaseEvent(nameOf: NameOf, phase: ClusterPhase): EventDraft {
  const epoch = "epoch" in phase ? phase.epoch : 0;
  const toEvent = (text: string, fields = {}): EventDraft =>
    event("phase", text, { phase: API_PHASES[phase.kind], epoch, ...fields });
  switch (phase.kind) {
    case "unformed":
      return toEvent("The database is not initialized yet");
    case "bootstrapping": {
      const { bootstrapNode, attempt } = phase;
      return toEvent(`${nameOf(bootstrapNode)} is initializing the database, attempt ${attempt}`, {
        bootstrap_node_id: bootstrapNode,
        attempt,
      });
    }
    case "sealing": {
      const { attempt: { kind }, catchUp } = phase;
      const purpose = SEALING_PURPOSES[kind] ?? "because the primary is unavailable";
      const catchUpNote = catchUp
        ? `; ${nameOf(catchUp.target.id)} is catching up from ${nameOf(catchUp.source.id)}`
        : "";
      return toEvent(`Stopping replication on all nodes ${purpose}${catchUpNote}`, { attempt: kind });
    }
    case "granted":
      return toEvent("Promoting the new primary");
    case "open":
      return toEvent(
        phase.switchover ? "Preparing a switchover" : "The primary is accepting connections",
        { switchover: phase.switchover !== null },
      );
  }
}

/** The primary that accepts clients, and its epoch. Both are 0 while there is none, as events report it. */
export function openPrimary(state: ClusterState): { id: number; epoch: number } {
  const { phase } = state;
  if (phase.kind !== "open") return { id: 0, epoch: 0 };
  return { id: primaryId(state), epoch: phase.epoch };
}

function* databaseNodeEvents(
  nameOf: NameOf,
  id: number,
  before?: DatabaseNode,
  after?: DatabaseNode,
): Generator<EventDraft> {
  if (before === after) return;

  const memberEvent = (change: string, text: string): EventDraft =>
    event("database_node", `${nameOf(id)} ${text}`, { id, change });
  if (!after) {
    yield memberEvent("removed", "was removed from the cluster");
    return;
  }
  if (!before) yield memberEvent("added", "was added as a database node");

  const { away, maintenance, task } = after;
  const wasAway = before?.away === true;
  if (wasAway !== away) {
    yield away
      ? memberEvent("detached", "stopped pgraft and left PostgreSQL running")
      : memberEvent("attached", "is managing PostgreSQL again");
  }
  if (!before?.leaving && after.leaving) yield memberEvent("leaving", "is being removed");

  const tags = tagsToJson(after.tags);
  if (before && JSON.stringify(tagsToJson(before.tags)) !== JSON.stringify(tags)) {
    yield event("tags", `The tags of ${nameOf(id)} changed`, { id, tags });
  }

  const wasInMaintenance = before?.maintenance === true;
  if (wasInMaintenance !== maintenance) {
    yield event("maintenance", `${nameOf(id)} ${maintenance ? "entered" : "left"} maintenance mode`, {
      id,
      maintenance,
    });
  }
  if (task && task !== before?.task) yield taskEvent(nameOf, id, task);
}

function taskEvent(nameOf: NameOf, id: number, task: MemberTask): EventDraft {
  const { number, kind, state, reason } = taskToJson(task);
  const detail = reason === "" ? "" : `: ${reason}`;
  return event("task", `The ${kind} of ${nameOf(id)} is ${state}${detail}`, {
    id,
    number,
    task: kind,
    state,
    reason: reason,
  });
}
