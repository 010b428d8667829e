import {
  delayToNextTick,
  ipBytes,
  messageOf,
  pause,
  PEER_ADDRESSES,
  shareResult,
  withTimeout,
} from "../../../base/mod.ts";
import { activeBackupJob } from "../../../pg/backup/archive/mod.ts";
import { activeUpgrade, newestConfig } from "../../../pg/cluster/mod.ts";
import { ARCHIVE } from "../../backup/member.ts";
import { backupJobToJson, currentBackupHealth } from "../../backup/api/status.ts";
import { evidenceOf, secondSiteOf } from "../../ha/availability/evidence.ts";
import type { Ha } from "../../ha/ha.ts";
import { SCHEDULE } from "../../ha/requests/schedule.ts";
import { findUnroutableRules, type UnroutableRule } from "../../ha/config/router_rules.ts";
import { jobToJson } from "../../ha/api/job_routes.ts";
import type { ClusterJson } from "../../ha/schemas.ts";
import { countFailoverCandidates } from "../../ha/availability/service.ts";
import type { Members } from "../../members/members.ts";
import { type ExpiringToken, listExpiringTokens, TOKENS } from "../../platform/tokens.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { gaugeOf, type MetricRegistry } from "../../platform/observe/metrics.ts";
import { type GatheredAnswers, PeriodicQuestion, Question } from "../../platform/question.ts";
import { MEMBER_TABLE } from "../../platform/state/parts.ts";
import type { MoveRisks } from "../../router/queries.ts";
import { routersToJson } from "../../router/routes.ts";
import type { Routing } from "../../router/service.ts";
import { availabilityHint } from "../rules/availability.ts";
import { EventRecorder } from "../events/recorder.ts";
import { type Examination, hasExpiredCertificate } from "../measure/facts.ts";
import { Findings, withFindings, withMeasurements } from "../findings/findings.ts";
import { FINDINGS_GAUGE } from "../findings/metrics.ts";
import { MEASURE_TIMEOUT_MS } from "../measure/measurement.ts";
import { Meter } from "../measure/meter.ts";
import { CHART_INTERVAL_MS, Monitor } from "../measure/monitor.ts";
import { type Facts, lacksMeasurement, type MemberFacts } from "../rules/facts.ts";
import type { DoctorJson } from "../schemas.ts";
import { clusterToJson, type ClusterView } from "../status.ts";
import { Webhook } from "../webhook/webhook.ts";
import { workOf } from "../rules/work.ts";

/** Until the node runs, nothing announces a change of its stage. */
const STARTING_POLL_MS = 500;
/** How long an answer waits for a measurement that is missing. It then says that it is. */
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
  readonly #questions;
  readonly #findings = new Findings();
  readonly #measureMissing = shareResult(() => this.#askForMissing(), { nowMs: () => 0, forMs: 0 });
  #unroutable: { key: string; rules: UnroutableRule[] } | null = null;

  constructor(readonly members: Members, readonly routing: Routing, private readonly keys: () => Facts["keys"]) {
    const ha = this.ha = members.ha;
    const node = this.node = ha.node;
    const meter = this.meter = new Meter(members, routing);
    this.recorder = new EventRecorder(node, ha.reports);
    this.webhook = new Webhook(node, () => this.cluster());
    ha.reports.listeners.push((isNews) => {
      if (isNews) this.recorder.observeAll();
    });
    node.metrics.collectors.read(() => node.stage === "running" ? this.cluster().findings : null, [FINDINGS_GAUGE]);
    node.metrics.collectors.read(() => listExpiringTokens(node.state(TOKENS), Date.now())[0] ?? null, [TOKEN_GAUGE]);
    node.hasExpiredCertificate = (id) => hasExpiredCertificate(this.monitor.vitals.get(id) ?? {});
    this.#questions = {
      vitals: new PeriodicQuestion(node, "vitals", meter.vitals, CHART_INTERVAL_MS),
      measure: new Question(node, "measure", (_input: null) => meter.measure()),
      samples: new Question(node, "samples", (_input: null) => this.monitor.samples),
    };
  }

  /** The cluster with its findings, from the current state and the last vitals. It needs no leader, and asks nobody. */
  cluster(): ClusterJson {
    const view = clusterToJson(this.ha);
    return withFindings(view, this.#findings.of(this.#facts(view, this.monitor.vitals)));
  }

  /**
   * The same, after measuring what the last vitals lack: everything after this node's start, and a server that has
   * begun to serve since. Otherwise it asks nobody.
   */
  async checked(timeoutMs = MISSING_WAIT_MS): Promise<ClusterJson> {
    const cluster = this.cluster();
    if (this.#unmeasured(cluster).length === 0) return cluster;
    await withTimeout(this.#measureMissing(), { clock: this.node.clock, timeoutMs });
    return this.cluster();
  }

  /** Applies the same rules to what the members have answered to the question `facts`. */
  diagnose({ answers, missing }: GatheredAnswers<Examination>, risks?: MoveRisks): DoctorJson {
    const measured = new Map<number, Partial<Examination>>();
    for (const { member_id, answer } of answers) measured.set(member_id, answer);
    for (const { member_id, why } of missing) measured.set(member_id, { failure: why });
    return this.#findings.byCheck({
      ...this.#facts(clusterToJson(this.ha), measured),
      isDoctor: true,
      hba: newestConfig(this.ha.state())?.hba,
      risks,
    });
  }

  /** Measures the cluster until the node stops, also while nobody asks: the charts and the findings' times need it. */
  async run(): Promise<void> {
    const { node, ha } = this;
    const { clock, signal } = node;
    while (!signal.aborted) {
      // Raft's changes and the agents' reports announce most events. This finds the rest.
      this.recorder.observeAll();
      const isRunning = node.stage === "running";
      await pause(clock, delayToNextTick(clock.nowMs(), isRunning ? CHART_INTERVAL_MS : STARTING_POLL_MS), signal);
      if (!isRunning || signal.aborted) continue;
      try {
        const reachable = node.status().members.filter((one) => node.isReachable(one));
        await this.monitor.measure(this.#questions, reachable.map(({ id }) => id), () => clusterToJson(ha));
        ha.reports.fullRaftDisks = [...this.monitor.vitals].flatMap(([id, one]) => one.isRaftDiskFull ? id : []);
        this.cluster();
      } catch (error) {
        // All nodes judge the same answers, so an error here must not end them.
        LOG.debug("The cluster was not measured", { reason: messageOf(error) });
      }
    }
  }

  /** Fetches the router's statistics, measures the resources, and returns the node's metrics. */
  async measure(): Promise<MetricRegistry> {
    // While the router restarts, its last statistics are used.
    await Promise.all([
      this.routing.router?.stats().catch(logAtDebug("The router gave no statistics")),
      this.meter.refresh(),
      this.node.stage === "running" && this.checked(MEASURE_TIMEOUT_MS),
    ]);
    return this.node.metrics.collectors;
  }

  /**
   * A failure may be over by now. But no answer waits again for a member that did not answer, or is known to be in
   * trouble.
   */
  #unmeasured(view: ClusterView): MemberFacts[] {
    return view.members.map((one) => withMeasurements(one, this.monitor.vitals.get(one.id)))
      .filter((one) => one.failure ? one.disks && !one.trouble : lacksMeasurement(one, view));
  }

  async #askForMissing(): Promise<void> {
    const { monitor } = this;
    await Promise.all(
      this.#unmeasured(clusterToJson(this.ha)).map(async ({ id }) => {
        const measured = await this.#questions.measure.ask(id, null).catch(() => null);
        if (measured === null || measured.failure) return;
        monitor.vitals = new Map(monitor.vitals).set(id, { ...monitor.vitals.get(id), ...measured });
      }),
    );
  }

  /** Cached, because the check is quadratic in the number of rules. */
  #unroutableRules(): UnroutableRule[] {
    const { node, ha } = this;
    const { version, hba = [] } = newestConfig(ha.state()) ?? {};
    const hosts = routersToJson(node).routers.map(({ host }) => host);
    const addresses = hosts.flatMap((host) => ipBytes(host) ? host : PEER_ADDRESSES.lastKnown(host).slice(0, 1));
    const key = JSON.stringify([version, addresses, node.config.router]);
    if (this.#unroutable?.key !== key) {
      this.#unroutable = { key, rules: findUnroutableRules(hba, addresses, node.config.router) };
    }
    return this.#unroutable.rules;
  }

  #facts(view: ClusterView, measured: ReadonlyMap<number, Partial<Examination>>): Facts {
    const { ha, node } = this;
    const { archive } = node.state(ARCHIVE);
    const backupJob = archive && activeBackupJob(archive);
    return {
      ...view,
      members: view.members.map((one) => {
        const { following, cpuWaitMs = 0 } = ha.reports.report(one.id) ?? {};
        const { upstream = null, unreachedMs = 0 } = following ?? {};
        const isKeptStopped = ha.state().members.get(one.id)?.stopped ?? false;
        return withMeasurements(
          {
            ...one,
            unreached: unreachedMs > 0 ? upstream : null,
            isKeptStopped,
            cpuWaitMs,
            runs: node.state(MEMBER_TABLE).get(one.id)?.runs,
          },
          measured.get(one.id),
        );
      }),
      nowMs: Date.now(),
      nameOf: (id) => node.knownName(id) ?? node.nameOf(id),
      history: ha.state().history,
      serviceHint: view.service?.code === "writable" ? null : availabilityHint(evidenceOf(ha)),
      work: workOf(ha.state(), Date.now(), node.uptimeMs),
      candidates: countFailoverCandidates(ha.state(), ha.reports.observations()),
      upgrade: activeUpgrade(ha.state()),
      jobs: node.state(SCHEDULE).map(jobToJson),
      backupJob: backupJob ? backupJobToJson(backupJob) : null,
      backupProblems: currentBackupHealth(node)?.problems ?? [],
      unroutable: this.#unroutableRules(),
      keys: this.keys(),
      isSecretExposed: this.members.isSecretExposed(),
      expiringTokens: listExpiringTokens(node.state(TOKENS), Date.now()),
      webhookFailure: this.webhook.failure,
      hasUnsavedCommits: Boolean(node.leftBehind),
      isRemoved: node.stage === "removed",
      secondSite: secondSiteOf(ha, node.status().members),
    };
  }
}
