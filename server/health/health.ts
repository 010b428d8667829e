import { type Ha, serverLogOf } from "../ha/ha.ts";
import type { Members } from "../members/members.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { MetricRegistry } from "../platform/observe/metrics.ts";
import { defineListenerMetrics } from "../platform/observe/node_metrics.ts";
import { Question } from "../platform/peers/question.ts";
import type { Routing } from "../router/service.ts";
import {
  type CatalogChange,
  changeCatalog,
  queryDatabases,
  queryUsers,
} from "./catalog.ts";
import { createNodeEventRecorder, type EventRecorder } from "./events.ts";
import { type MemberVitals, querySlots } from "./facts.ts";
import { createVitalsMeter, gatherFacts } from "./gather.ts";
import {
  type LogPageRequest,
  pageOfAgentLog,
  readServerLogPage,
} from "./logs.ts";
import { createClusterMonitor } from "./monitor.ts";
import {
  createResourceMeter,
  defineResourceMetrics,
  type ResourceMeter,
} from "./resources.ts";
import {
  querySessions,
  signalSession,
  type SignalTarget,
  watchForCancelledWait,
} from "./sessions.ts";

/** Shorter than the default timeout of `ctl`. */
const SIGNAL = { timeoutMs: 9000, isChange: true };
const CATALOG_CHANGE = { timeoutMs: 50_000, isChange: true };

/** What a node knows of its own and its cluster's health, and what operators can ask any member. */
export class Health {
  readonly node: LocalNode;
  readonly ha: Ha;
  readonly resources: ResourceMeter;
  readonly recorder: EventRecorder;
  readonly monitor = createClusterMonitor(() => Date.now());
  readonly questions;

  constructor(readonly members: Members, readonly routing: Routing) {
    const ha = this.ha = members.ha;
    const node = this.node = ha.node;
    const {
      clock,
      config,
      credentials: { certificates },
      metrics: { registry },
    } = node;
    const resources = this.resources = createResourceMeter(
      config,
      () => ha.servingInstance(),
      clock,
    );
    const recorder = this.recorder = createNodeEventRecorder(ha);
    ha.reports.listeners.push(() => recorder.observePostgres());
    const serverLog = serverLogOf(config);
    const run = Date.now().toString(36);
    this.questions = {
      agentLog: new Question(
        node,
        "agent_log",
        (page: LogPageRequest) =>
          pageOfAgentLog(node.host.recentLogs(), run, page),
      ),
      serverLog: new Question(
        node,
        "postgresql_log",
        (page: LogPageRequest) => {
          ha.requireInstance();
          return readServerLogPage(serverLog, page);
        },
      ),
      sessions: new Question(
        node,
        "sessions",
        (pid: number | null) =>
          ha.inspect((query) => querySessions(query, pid)),
      ),
      cancel: new Question(
        node,
        "cancel",
        (target: SignalTarget) =>
          ha.inspect((query) =>
            watchForCancelledWait(
              serverLog,
              () => signalSession(query, clock, "cancel", target),
            )
          ),
        SIGNAL,
      ),
      terminate: new Question(
        node,
        "terminate",
        (target: SignalTarget) =>
          ha.inspect((query) =>
            signalSession(query, clock, "terminate", target)
          ),
        SIGNAL,
      ),
      slots: new Question(
        node,
        "slots",
        (_input: null) => ha.inspect(querySlots),
      ),
      users: new Question(
        node,
        "users",
        (_input: null) => ha.inspect(queryUsers),
      ),
      databases: new Question(
        node,
        "databases",
        (_input: null) => ha.inspect(queryDatabases),
      ),
      changeCatalog: new Question(
        node,
        "change_catalog",
        (change: CatalogChange) => changeCatalog(ha.requireQueryable(), change),
        CATALOG_CHANGE,
      ),
      facts: new Question(
        node,
        "facts",
        (_input: null) => gatherFacts(members, resources),
      ),
      vitals: new Question<null, MemberVitals>(
        node,
        "vitals",
        createVitalsMeter(routing, resources),
      ),
      samples: new Question(
        node,
        "samples",
        (_input: null) => this.monitor.samples(),
      ),
      audit: new Question(
        node,
        "audit",
        (limit: number) => node.audit.changes().slice(-limit),
      ),
    };
    defineResourceMetrics(
      registry,
      () => ({
        disks: resources.disks(),
        isRaftDiskFull: node.isDiskFull,
        postgres: resources.postgres(),
      }),
    );
    defineListenerMetrics(registry, () => [
      {
        name: "api",
        stats: node.apiStats(),
        expiresAt: certificates.api?.expiresAt() ?? null,
      },
      {
        name: "peers",
        stats: node.peers.listenerStats(),
        expiresAt: certificates.peers?.expiresAt() ?? null,
      },
      {
        name: "postgresql",
        stats: null,
        expiresAt: resources.certificateExpiresAt(),
      },
    ]);
  }

  /** Fetches the router's statistics, measures the resources, and returns the node's metrics. */
  async measure(): Promise<MetricRegistry> {
    // While the router restarts, its last statistics are used.
    await Promise.all([
      this.routing.router?.stats().catch(() => {}),
      this.resources.refresh(),
    ]);
    return this.node.metrics.registry;
  }
}
