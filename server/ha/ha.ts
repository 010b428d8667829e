import { join } from "node:path";
import { AgentReports } from "../../pg/agent/mod.ts";
import type { ClusterCommand, ClusterState, CommandResult } from "../../pg/cluster/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import { RaftError, type Term } from "../../raft/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { type CallDeadline, proposeLimitsFor } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import type { RouteCall } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { DatabaseCheck } from "./postgres/database_check.ts";
import { createInspectConnection, type InspectQuery } from "./postgres/inspect.ts";
import { LocalAgent } from "./local_agent.ts";
import type { LocalPostgres } from "./postgres/local_postgres.ts";
import { MemberSettings } from "./member_settings.ts";
import { PolicyLoop } from "./policy_loop.ts";
import { CLUSTER } from "./state.ts";

/** What limits the commands of a caller. */
type Limit =
  /**
   * No change starts after a call's deadline. The steps after a committed command still run, so none stays half done.
   */
  | { readonly deadline: CallDeadline }
  /** A former leader must not repeat a step that its successor has taken. */
  | { readonly term: Term }
  | null;

/** The PostgreSQL cluster as this node knows it, and the way to change it. */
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
      null,
    );
    return ha;
  }

  /** @throws {Problem} Unless the node is a member. */
  forCall({ deadline }: Pick<RouteCall, "deadline">): Ha {
    this.node.requireMember();
    return this.#limited({ deadline });
  }

  /** Like `forCall`, and sees every change that was committed before the call. */
  async confirmedFor(call: Pick<RouteCall, "deadline">): Promise<Ha> {
    const ha = this.forCall(call);
    await ha.confirm();
    return ha;
  }

  asLeaderOf(term: Term): Ha {
    return this.#limited({ term });
  }

  /** @throws {Problem} Until the node has joined. */
  joined(): Ha {
    this.node.requireJoined();
    return this;
  }

  state(): ClusterState {
    return this.node.state(CLUSTER);
  }

  /** Resolves once all earlier commits are applied here, so that an operator's request sees no stale state. */
  confirm(): Promise<void> {
    const { node, limit } = this;
    return node.raft.read(
      () => {},
      limit && "deadline" in limit ? { timeoutMs: proposeLimitsFor(limit.deadline).timeoutMs } : {},
    );
  }

  async propose(command: ClusterCommand): Promise<CommandResult> {
    const { node: { internal, raft }, limit } = this;
    if (limit === null) return await internal.propose(CLUSTER, command);
    if ("deadline" in limit) return await internal.proposeStep(CLUSTER, command, limit.deadline);
    if (raft.leadership().term !== limit.term) throw new RaftError("not_leader", "The leader has changed");
    return await internal.propose(CLUSTER, command, { forward: false });
  }

  /** The local PostgreSQL while it is open or streams. Measurements must not disturb a start, a stop or a takeover. */
  servingInstance(): Instance | null {
    const report = this.reports.report(this.node.id);
    const isServing = this.state().phase.kind === "open" && (report?.primary?.open || report?.state === "streaming");
    return isServing && !this.node.signal.aborted ? this.local?.instance ?? null : null;
  }

  requireInstance(): Instance {
    return this.requireLocal().instance;
  }

  requireLocal(): LocalPostgres {
    if (this.local) return this.local;
    throw new Problem("conflict", "It is a witness, which has no PostgreSQL");
  }

  /** An operator's queries must not disturb a takeover. */
  requireQueryable(): Instance {
    const instance = this.requireInstance();
    if (this.reports.isStarted && this.state().phase.kind === "open") return instance;
    throw new Problem(
      "conflict",
      "Its PostgreSQL is not asked while the cluster has no primary; see pgraft ctl explain",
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
