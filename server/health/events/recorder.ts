/**
 * Watches the node, the replicated state and the agents' reports, and records each change in the event journal. Events
 * are local: every node derives its own, and none is replicated.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { AgentReports } from "../../../pg/agent/mod.ts";
import type { Leadership } from "../../../raft/mod.ts";
import { troubleCodeOf, troubleTextOf } from "../../ha/policy_messages.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { AGENT_UNREACHABLE_TEXT } from "../../status/schemas.ts";
import { eventsBetween, isSamePostgres, type ObservedPostgres, type ObservedState } from "./diff.ts";

/** Writes changes of the node and the cluster to the journal. What the node replays at startup produces no events. */
export class EventRecorder {
  /** The last observed state. Only this class may assign it; it is replaced, never modified. */
  seen: ObservedState;
  /**
   * The progress of replaying the Raft log at startup:
   *
   *   behind --a leader is known--> confirming --a linearizable read succeeds--> done
   *
   * If the read fails, the state returns to `behind`.
   */
  #replay: "behind" | "confirming" | "done" = "behind";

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
    const raft = node.isRaftRunning ? node.raft.leadership() : null;
    const cluster = node.state(CLUSTER);
    const hasNewConfiguration = raft !== null && raft.configurationIndex !== this.seen.raft?.configurationIndex;
    const members = hasNewConfiguration ? node.raft.status().members : this.seen.members;

    // Changes that are only replayed happened long ago, so adopt them without comparing.
    if (this.#replay !== "done") this.seen = { ...this.seen, cluster, members };

    // The cluster state is immutable, so comparing its identity is enough.
    const { seen } = this;
    const isSame = seen.stage === stage && seen.isDiskFull === isDiskFull && seen.cluster === cluster &&
      isSameRaft(seen.raft, raft);
    if (!isSame) this.#advance({ stage, waitingFor, isDiskFull, raft, members, cluster });

    const hasLeader = raft !== null && raft.leaderId !== 0;
    if (this.#replay === "behind" && hasLeader) {
      this.#replay = "confirming";
      node.background.spawn(() => this.#confirmReplay());
    }
  }

  /** Like `observe`, and also checks the agents' reports. */
  observeAll(): void {
    this.observe();

    const postgres = new Map<number, ObservedPostgres>();
    let hasChanged = false;
    for (const id of this.seen.cluster.members.keys()) {
      const current = this.#observePostgres(id);
      if (!current) continue;
      if (!isSamePostgres(this.seen.postgres.get(id), current)) hasChanged = true;
      postgres.set(id, current);
    }
    if (hasChanged) this.#advance({ postgres });
  }

  /** Returns the state of a member's PostgreSQL. Without a report it keeps the previous one, so no event results. */
  #observePostgres(id: number): ObservedPostgres | undefined {
    const report = this.reports.report(id);
    if (!report) return this.seen.postgres.get(id);
    if (this.reports.isLost(id)) return { role: "none", state: "stopped", trouble: AGENT_UNREACHABLE_TEXT };
    return { ...report, trouble: troubleTextOf(this.seen.cluster, report), troubleCode: troubleCodeOf(report) };
  }

  /** Ends the replay. A linearizable read proves that all entries committed before it have been applied. */
  async #confirmReplay(): Promise<void> {
    try {
      await this.node.raft.read(() => {
        this.seen = { ...this.seen, cluster: this.node.state(CLUSTER) };
        this.#replay = "done";
      });
    } catch (error) {
      // Whatever the reason, the next observation tries again.
      this.#replay = "behind";
      logger("node").debug("Could not confirm that Raft log replay is complete", { reason: messageOf(error) });
    }
  }

  /** Updates the observed state, and records an event for each difference. */
  #advance(change: Partial<ObservedState>): void {
    const before = this.seen;
    this.seen = { ...before, ...change };
    for (const event of eventsBetween(before, this.seen, this.node.nameOf)) this.node.journal.record(event);
  }
}

function isSameRaft(a: Leadership | null, b: Leadership | null): boolean {
  if (!a || !b) return a === b;
  return a.role === b.role && a.term === b.term && a.leaderId === b.leaderId &&
    a.configurationIndex === b.configurationIndex;
}
