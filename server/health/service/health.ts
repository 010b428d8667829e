/**
 * Runs health monitoring on a node: polls all nodes for their vitals, evaluates the rules, and provides
 * the findings to the routes, the metrics and the webhook.
 *
 * Vitals are the periodic measurements of a node, such as its disk space and sessions. An examination is the larger set
 * that `pgraft ctl health doctor` requests. A finding is a problem, warning or notice that a rule derives from either.
 *
 * @module
 */
import { delayToNextTick, messageOf, nullIf, pause, shareResult, withTimeout } from "../../../base/mod.ts";
import { newestConfig } from "../../../pg/cluster/mod.ts";
import type { ExtensionWatch } from "../../catalog/extension_watch.ts";
import type { Ha } from "../../ha/ha.ts";
import type { Members } from "../../members/members.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { MemberCall, type MemberResponses, PeriodicMemberCall } from "../../platform/member_call.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { gaugeOf, type MetricRegistry } from "../../platform/observe/metrics.ts";
import { type ExpiringToken, listExpiringTokens, TOKENS } from "../../platform/tokens.ts";
import type { MoveRisks } from "../../router/search/move_risks.ts";
import type { Routing } from "../../router/service.ts";
import type { ClusterJson } from "../../status/schemas.ts";
import { EventRecorder } from "../events/recorder.ts";
import { Findings, withFindings, withMeasurements } from "../findings/findings.ts";
import { FINDINGS_GAUGE } from "../findings/metrics.ts";
import { type Examination, hasExpiredCertificate } from "../measure/facts.ts";
import { MEASURE_TIMEOUT_MS } from "../measure/measurement.ts";
import { Meter } from "../measure/meter.ts";
import { CHART_INTERVAL_MS, Monitor } from "../measure/monitor.ts";
import { type Facts, lacksMeasurement, type MemberFacts } from "../rules/facts.ts";
import type { DoctorJson } from "../schemas.ts";
import { clusterToJson, type ClusterView } from "../status.ts";
import { Webhook } from "../webhook/webhook.ts";
import { FactCollector } from "./fact_collector.ts";
import { shareRouterChanges } from "./router_changes.ts";

/** The poll interval during startup, when nothing signals a change of the node's stage. */
const STARTING_POLL_MS = 500;
/** How long a request waits for a missing measurement, before the node is reported as unmeasured. */
const MISSING_WAIT_MS = 2000;
const LOG = logger("api");
const TOKEN_GAUGE = gaugeOf<ExpiringToken>(
  "pgraft_token_expiry_timestamp_seconds",
  "When the next named token expires, as a Unix time; absent if none does",
  ({ expiresAtMs }) => expiresAtMs / 1000,
);

/** What a node knows of its own and its cluster's health. */
export class Health {
  readonly node: LocalNode;
  readonly ha: Ha;
  readonly meter: Meter;
  readonly recorder: EventRecorder;
  readonly webhook: Webhook;
  readonly monitor = new Monitor(() => Date.now());
  readonly #calls;
  readonly #findings = new Findings();
  /** Concurrent callers share one round of calls. Nothing is cached after it. */
  readonly #measureMissing = shareResult(() => this.#fetchMissing(), { nowMs: () => 0, forMs: 0 });
  readonly #facts: FactCollector;

  constructor(
    readonly members: Members,
    readonly routing: Routing,
    extensions: ExtensionWatch,
    keys: () => Facts["keys"],
  ) {
    const { ha } = members;
    const { node } = ha;
    const meter = new Meter(members, routing, extensions);
    this.ha = ha;
    this.node = node;
    this.meter = meter;
    this.recorder = new EventRecorder(node, ha.reports);
    this.webhook = new Webhook(node, () => this.cluster());
    this.#facts = new FactCollector(members, routing, this.webhook, keys);

    ha.reports.listeners.push((hasChanged) => {
      if (hasChanged) this.recorder.observeAll();
    });
    node.metrics.collectors.read(() => node.stage === "running" ? this.cluster().findings : null, [FINDINGS_GAUGE]);
    node.metrics.collectors.read(() => listExpiringTokens(node.state(TOKENS), Date.now())[0] ?? null, [TOKEN_GAUGE]);
    node.provide({
      hasExpiredCertificate: (id) => hasExpiredCertificate(this.monitor.vitals.get(id) ?? {}),
    });

    shareRouterChanges(node, routing, this.monitor);

    // Creating a call also registers its handler, through which the other nodes query this one.
    this.#calls = {
      vitals: new PeriodicMemberCall(node, "vitals", meter.vitals, CHART_INTERVAL_MS),
      measure: new MemberCall(node, "measure", (_input: null) => meter.measure()),
      samples: new MemberCall(node, "samples", (_input: null) => this.monitor.samples),
    };
  }

  /** Returns the cluster and its findings, from the current state and the last vitals. It does no I/O. */
  cluster(): ClusterJson {
    const view = clusterToJson(this.ha);
    const facts = this.#facts.collect(view, this.monitor.vitals);
    return withFindings({ ...view, routers: facts.routers }, this.#findings.of(facts));
  }

  /**
   * Like `cluster`, but first fetches missing measurements: all of them after this node's start, and those of a server
   * that has come up since the last poll.
   */
  async checked(timeoutMs = MISSING_WAIT_MS): Promise<ClusterJson> {
    const cluster = this.cluster();
    if (this.#unmeasured(cluster).length === 0) return cluster;

    // A timeout is not an error: the rules report the nodes that are still unmeasured.
    await withTimeout(this.#measureMissing(), { clock: this.node.clock, timeoutMs });
    return this.cluster();
  }

  /** Evaluates all rules, including the doctor's, on the nodes' examinations. */
  diagnose({ answers, missing }: MemberResponses<Examination>, risks?: MoveRisks): DoctorJson {
    const measured = new Map<number, Partial<Examination>>();
    for (const { node_id, answer } of answers) measured.set(node_id, answer);
    for (const { node_id, reason } of missing) measured.set(node_id, { failure: reason });
    return this.#findings.byCheck({
      ...this.#facts.collect(clusterToJson(this.ha), measured),
      doctor: { hba: newestConfig(this.ha.state())?.hba, risks },
    });
  }

  /** Polls the cluster until the node stops. The charts and the findings' start times need continuous data. */
  async run(): Promise<void> {
    const { node } = this;
    const { clock, signal } = node;
    while (!signal.aborted) {
      // Most events are recorded when Raft's state or an agent's report changes. Polling catches the others.
      this.recorder.observeAll();
      const isRunning = node.stage === "running";
      await pause(clock, delayToNextTick(clock.nowMs(), isRunning ? CHART_INTERVAL_MS : STARTING_POLL_MS), signal);
      if (!isRunning || signal.aborted) continue;
      try {
        await this.#poll();
      } catch (error) {
        // All nodes evaluate the same data, so rethrowing could stop every node at once.
        LOG.debug("Could not collect health data", { reason: messageOf(error) });
      }
    }
  }

  /** Fetches the router's statistics, measures the resources, and returns the node's metrics. */
  async measure(): Promise<MetricRegistry> {
    // While the router restarts, its last statistics are used.
    const routerStats = this.routing.router?.stats().catch(logAtDebug("Could not get router statistics"));
    const resources = this.meter.refresh();
    const findings = this.node.stage === "running" ? this.checked(MEASURE_TIMEOUT_MS) : null;
    await Promise.all([routerStats, resources, findings]);
    return this.node.metrics.collectors;
  }

  /** Takes one sample of the whole cluster. */
  async #poll(): Promise<void> {
    const { node, ha, monitor } = this;
    const reachable = node.status().members.filter((member) => node.isReachable(member));
    await monitor.measure(this.#calls, reachable.map(({ id }) => id), () => clusterToJson(ha));
    ha.reports.fullRaftDisks = [...monitor.vitals].filter(([, vitals]) => vitals.isRaftDiskFull).map(([id]) => id);

    // Evaluating the rules records when each finding was first seen.
    this.cluster();
  }

  /** Lists the nodes whose measurement is missing, and worth waiting for. */
  #unmeasured(view: ClusterView): MemberFacts[] {
    const members = view.members.map((member) => withMeasurements(member, this.monitor.vitals.get(member.id)));
    return members.filter((member) => isWorthMeasuring(member, view));
  }

  async #fetchMissing(): Promise<void> {
    await Promise.all(
      this.#unmeasured(clusterToJson(this.ha)).map(async ({ id }) => {
        const measured = await this.#calls.measure.ask(id, null).catch(nullIf(Problem));
        // After a failure the previous result stays in place, and the next poll tries again.
        if (measured === null || measured.failure) return;
        this.monitor.update(id, measured);
      }),
    );
  }
}

/** Whether a request should wait for a new measurement of a node. */
function isWorthMeasuring(member: MemberFacts, view: ClusterView): boolean {
  if (!member.failure) return lacksMeasurement(member, view);

  // The last measurement failed. A retry is promising only if the node responded, and its PostgreSQL seems healthy.
  const hasResponded = member.disks !== undefined;
  const reportsError = Boolean(member.status_message);
  return hasResponded && !reportsError;
}
