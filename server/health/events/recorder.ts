/**
 * Watches the node, the replicated state and the agents' reports, and records each change in the event journal. Events
 * are local: every node derives its own, and none is replicated.
 *
 * @module
 */
import type { AgentReports } from "../../../pg/agent/mod.ts";
import type { Leadership } from "../../../raft/mod.ts";
import { troubleCodeOf, troubleTextOf } from "../../ha/messages/trouble.ts";
import { AGENT_IS_SILENT } from "../../ha/schemas.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { eventsBetween, isSamePostgres, type ObservedPostgres, type ObservedState } from "./diff.ts";

/** Writes changes of the node and the cluster to the journal. What the node replays at startup produces no events. */
export class EventRecorder {
  /** The last observed state. */
  seen: ObservedState;
  #replay: "behind" | "asking" | "caught up" = "behind";

  constructor(private readonly node: LocalNode, private readonly reports: Pick<AgentReports, "report" | "isLost">) {
    this.seen = {
      stage: "starting",
      waitingFor: null,
      isDiskFull: false,
      raft: null,
      members: [],
      postgres: new Map(),
      cluster: node.state(CLUSTER),
    };
  }

  /** Checks the node and the replicated state. Cheap if nothing has changed. */
  observe(): void {
    const { node } = this;
    const { stage, waitingFor, isDiskFull } = node;
    const raft = node.raftRuns ? node.raft.leadership() : null;
    const cluster = node.state(CLUSTER);
    const members = raft && raft.configurationIndex !== this.seen.raft?.configurationIndex
      ? node.raft.status().members
      : this.seen.members;
    if (this.#replay !== "caught up") this.seen = { ...this.seen, cluster, members };
    const { seen } = this;
    const isSame = seen.stage === stage && seen.isDiskFull === isDiskFull && seen.cluster === cluster &&
      isSameRaft(seen.raft, raft);
    if (!isSame) this.#take({ stage, waitingFor, isDiskFull, raft, members, cluster });
    if (this.#replay !== "behind" || !raft?.leaderId) return;
    this.#replay = "asking";
    // A linearizable read proves that all entries committed before it are applied.
    node.background.spawn(() =>
      node.raft.read(() => {
        this.seen = { ...this.seen, cluster: node.state(CLUSTER) };
        this.#replay = "caught up";
      }).catch(() => this.#replay = "behind")
    );
  }

  /** Also checks the agents' reports. */
  observeAll(): void {
    this.observe();
    const { seen, reports } = this;
    const postgres = new Map<number, ObservedPostgres>();
    let hasChanged = false;
    for (const id of seen.cluster.members.keys()) {
      const [former, report] = [seen.postgres.get(id), reports.report(id)];
      const now: ObservedPostgres | undefined = !report
        ? former
        : reports.isLost(id)
        ? { role: "none", state: "stopped", trouble: AGENT_IS_SILENT }
        : { ...report, trouble: troubleTextOf(seen.cluster, report), troubleCode: troubleCodeOf(report) };
      if (!now) continue;
      hasChanged ||= !isSamePostgres(former, now);
      postgres.set(id, now);
    }
    if (hasChanged) this.#take({ postgres });
  }

  #take(change: Partial<ObservedState>): void {
    const before = this.seen;
    this.seen = { ...before, ...change };
    for (const event of eventsBetween(before, this.seen, this.node.nameOf)) this.node.journal.record(event);
  }
}

function isSameRaft(one: Leadership | null, other: Leadership | null): boolean {
  return (["role", "term", "leaderId", "configurationIndex"] as const).every((field) =>
    one?.[field] === other?.[field]
  );
}
