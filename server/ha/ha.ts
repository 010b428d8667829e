/**
 * The handle through which the server reads and changes the PostgreSQL cluster, and the steps that all operator
 * requests share: look up the node, commit a command, and wait for its effect.
 *
 * A node creates one `Ha`. `forCall` and `asLeaderOf` derive lightweight views of it, which share its components and
 * only restrict when a command may be proposed.
 *
 * @module
 */
import { join } from "node:path";
import { waitForChange } from "../../base/mod.ts";
import { AgentReports } from "../../pg/agent/mod.ts";
import type { ClusterCommand, ClusterState, CommandResult, DatabaseNode, MemberId } from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { RaftError, type Term } from "../../raft/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { type CallDeadline, proposeLimitsFor } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import type { RouteCall } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { DatabaseCheck } from "../postgres/database_check.ts";
import { createInspectConnection, type InspectQuery } from "../postgres/inspect.ts";
import type { LocalPostgres } from "../postgres/local_postgres.ts";
import { MemberSettings } from "./config_calls.ts";
import { LocalAgent } from "./local_agent.ts";
import { PolicyLoop } from "./policy_loop.ts";
import { CLUSTER, onClusterChange } from "./state.ts";

/** Restricts when a view may propose commands. */
type Limit =
  | { readonly kind: "none" }
  /** No change starts after a call's deadline. One that has committed its first command may finish. */
  | { readonly kind: "deadline"; readonly deadline: CallDeadline }
  /** Only the leader of this term may propose. A former leader must not repeat a step that its successor has taken. */
  | { readonly kind: "term"; readonly term: Term };

/** How long a request waits for its effect, such as a new primary that accepts connections. */
export const CHANGE_TIMEOUT_MS = 60_000;

/** This node's view of the PostgreSQL cluster. */
export class Ha {
  private constructor(
    readonly node: LocalNode,
    /** Null on a witness. */
    readonly local: LocalPostgres | null,
    readonly reports: AgentReports,
    readonly policy: PolicyLoop,
    readonly agent: LocalAgent,
    readonly settings: MemberSettings,
    /** Lends out the connection for operators' queries. */
    readonly inspect: <T>(use: (query: InspectQuery) => Promise<T>) => Promise<T>,
    private readonly limit: Limit,
  ) {}

  static create(node: LocalNode, local: LocalPostgres | null): Ha {
    const reports = new AgentReports(node);
    // These callbacks refer to `ha`, so the constructors must not call them.
    const inspect = createInspectConnection(() => ha.requireQueryable(), node.clock);
    const agent = new LocalAgent(node, local, reports, new DatabaseCheck(() => ha.servingInstance()));
    const ha: Ha = new Ha(
      node,
      local,
      reports,
      new PolicyLoop(node, reports),
      agent,
      new MemberSettings(node, local, reports, agent),
      inspect,
      { kind: "none" },
    );
    return ha;
  }

  /** Returns a view that respects an API call's deadline. Throws unless the node is a member. */
  forCall({ deadline }: Pick<RouteCall, "deadline">): Ha {
    this.node.requireMember();
    return this.#limited({ kind: "deadline", deadline });
  }

  /** Like `forCall`, and sees every change that was committed before the call. */
  async confirmedFor(call: Pick<RouteCall, "deadline">): Promise<Ha> {
    const ha = this.forCall(call);
    await ha.confirm();
    return ha;
  }

  /** Returns a view whose commands fail once this node no longer leads in `term`. */
  asLeaderOf(term: Term): Ha {
    return this.#limited({ kind: "term", term });
  }

  /** Returns this view. Throws until the node has joined the cluster. */
  joined(): Ha {
    this.node.requireJoined();
    return this;
  }

  /** The locally applied state, which may be stale. Call `confirm` before basing a change on it. */
  state(): ClusterState {
    return this.node.state(CLUSTER);
  }

  /** Resolves once all earlier commits are applied here, so that an operator's request sees no stale state. */
  confirm(): Promise<void> {
    const { node, limit } = this;
    return node.raft.read(
      () => {},
      limit.kind === "deadline" ? { timeoutMs: proposeLimitsFor(limit.deadline).timeoutMs } : {},
    );
  }

  /** Commits a command, and returns the reducer's result. */
  async propose(command: ClusterCommand): Promise<CommandResult> {
    const { limit } = this;
    const { internal, raft } = this.node;
    switch (limit.kind) {
      case "none":
        return await internal.propose(CLUSTER, command);
      case "deadline":
        return await internal.proposeStep(CLUSTER, command, limit.deadline);
      case "term":
        if (raft.leadership().term !== limit.term) throw new RaftError("not_leader", "The Raft leader has changed");
        return await internal.propose(CLUSTER, command, { forward: false });
    }
  }

  /**
   * Returns the local PostgreSQL if it is a primary that accepts clients or a streaming standby, and null otherwise.
   * Background measurements use this, so that they do not disturb a start, a shutdown or a change of primary.
   */
  servingInstance(): Instance | null {
    // The phase is "open" when the cluster has a primary and is not changing it.
    if (!this.local || this.node.signal.aborted || this.state().phase.kind !== "open") return null;

    const report = this.reports.report(this.node.id);
    const isInService = report?.primary?.open || report?.state === "streaming";
    return isInService ? this.local.instance : null;
  }

  /** Returns the local instance, whether or not it is running. Throws on a witness. */
  requireInstance(): Instance {
    return this.requireLocal().instance;
  }

  /** Returns {@linkcode local}. Throws on a witness. */
  requireLocal(): LocalPostgres {
    if (this.local) return this.local;
    throw new Problem("conflict", "The node is a witness and does not run PostgreSQL");
  }

  /** Returns the instance for an operator's query. Throws during a failover, which queries must not disturb. */
  requireQueryable(): Instance {
    const instance = this.requireInstance();
    if (this.reports.isStarted && this.state().phase.kind === "open") return instance;
    throw new Problem(
      "conflict",
      "PostgreSQL on this node cannot be queried while the cluster has no primary; see pgraft ctl failover status",
    );
  }

  #limited(limit: Limit): Ha {
    return new Ha(this.node, this.local, this.reports, this.policy, this.agent, this.settings, this.inspect, limit);
  }
}

/** The path of PostgreSQL's server log. */
export function serverLogOf({ node }: NodeConfig): string {
  return join(node.dataDir, "run", "server.log");
}

/** Returns a database node. Throws `not_found` for a witness or an unknown ID. */
export function memberOf(ha: Ha, id: MemberId): DatabaseNode {
  const member = ha.state().members.get(id);
  if (member) return member;
  throw new Problem("not_found", `${ha.node.knownName(id) ?? `Node ${id}`} is not a database node`);
}

/** Commits an operator's command. Throws a conflict if the state machine refuses it. */
export async function proposeRequest(ha: Ha, command: ClusterCommand): Promise<void> {
  const result = await ha.propose(command);
  if (result.kind === "done") return;
  throw new Problem("conflict", result.why);
}

/** Waits until the locally applied state meets a condition. Returns the state at that moment, or at the deadline. */
export async function waitForClusterState(
  ha: Ha,
  timeoutMs: number,
  condition: (state: ClusterState) => boolean,
): Promise<ClusterState> {
  const limits = { clock: ha.node.clock, timeoutMs };
  await waitForChange((listener) => onClusterChange(ha.node, listener), () => condition(ha.state()), limits);
  return ha.state();
}
